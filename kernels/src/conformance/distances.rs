//! Distances at the output head: divergences from reference rows, and the earth mover's distance.

use super::source::{poisoned, poisoned_reals};
use super::{Comparison, Source, ok, refused, widen};
use crate::reference::{self, Rounding};
use crate::{Backend, Divergence, Emd, Head};

/// Allowed error, in units of f32's rounding error. Gradients may have three times as much: they are made of differences, of two
/// probabilities or of a cost and the mean cost, that are several times smaller than their terms.
const UNITS: f64 = 32.0;

pub(super) fn compare<B: Backend>(b: &B) -> Vec<Comparison> {
    let mut source = Source::new(1000);
    // The last vocabulary is summed in several chunks.
    let shapes = [(1, 3, 5, false), (9, 31, 129, true), (4, 64, 1000, false), (3, 8, 5301, true)];
    let mut all: Vec<_> = shapes.into_iter().flat_map(|shape| random(b, &mut source, shape, None)).collect();
    all.extend(certain(b, &mut source));
    // A cap as large as a typical logit.
    all.extend(shapes[1..3].iter().flat_map(|&shape| random(b, &mut source, shape, Some(3.0))));
    all
}

/// Rows, hidden size, vocabulary, and whether there is a bias.
pub(crate) fn random<B: Backend>(
    b: &B,
    source: &mut Source,
    shape: (usize, usize, usize, bool),
    softcap: Option<f32>,
) -> Vec<Comparison> {
    let (rows, inp, vocab, biased) = shape;
    let mut weight = source.frozen(b, vocab, inp, 0.5);
    // An unused token.
    weight[..inp].fill(0.0);
    let bias = biased.then(|| source.frozen(b, 1, vocab, 2.0));
    let mut targets = source.indices(rows, vocab);
    targets[0] = vocab as u32 - 1;
    let case = Case { softcap, ..Case::new(b, &weight, bias.as_deref(), inp, source.matrix(b, rows, inp, 1.0)) };
    [case.divergences(&source.matrix(b, rows, inp, 1.0)), case.emds(&targets)].concat()
}

/// The model is certain of the target: the distances are tiny, and must still have all their digits.
fn certain<B: Backend>(b: &B, source: &mut Source) -> Vec<Comparison> {
    let mut bias = [0.0; 40];
    bias[7] = 15.0;
    Case::new(b, &source.frozen(b, bias.len(), 8, 0.25), Some(&bias), 8, source.matrix(b, 3, 8, 1.0)).emds(&[7; 3])
}

/// A head and hidden states, on the device and in f64.
struct Case<'a, B: Backend> {
    b: &'a B,
    layer: B::Linear,
    softcap: Option<f32>,
    weight: Vec<f64>,
    bias: Option<Vec<f64>>,
    inp: usize,
    hidden: (B::Activations, Vec<f64>),
}

impl<'a, B: Backend> Case<'a, B> {
    fn new(b: &'a B, weight: &[f32], bias: Option<&[f32]>, inp: usize, hidden: (B::Activations, Vec<f64>)) -> Self {
        let layer = ok(b.pack_linear(weight.to_vec(), weight.len() / inp, inp, bias));
        Self { b, layer, softcap: None, weight: widen(weight), bias: bias.map(widen), inp, hidden }
    }

    fn head(&self) -> Head<'_, B> {
        Head { weight: &self.layer, softcap: self.softcap }
    }

    /// Also from the hidden states themselves: only exact zeros pass then.
    fn divergences(&self, other: &(B::Activations, Vec<f64>)) -> Vec<Comparison> {
        let (x, values) = &self.hidden;
        let mut all = Vec::new();
        for kind in [Divergence::Mse, Divergence::Kl] {
            for (reference, reference_values) in [other, &self.hidden] {
                all.extend(self.compare(
                    &format!("{kind:?}"),
                    |out, d_x| ok(self.b.linear_divergence(x, reference, self.head(), kind, out, d_x)),
                    |head| head.divergence(values, reference_values, kind),
                ));
            }
        }
        all
    }

    fn emds(&self, targets: &[u32]) -> Vec<Comparison> {
        let ((x, values), indices) = (&self.hidden, ok(self.b.upload_indices(targets)));
        let compare = |kind| {
            self.compare(
                &format!("{kind:?}"),
                |out, d_x| ok(self.b.linear_emd(x, self.head(), &indices, kind, out, d_x)),
                |head| head.emd(values, targets, kind),
            )
        };
        [Emd::LowerBound, Emd::Exact].map(compare).concat()
    }

    fn compare(
        &self,
        kind: &str,
        operation: impl Fn(&mut B::Reals, &mut B::Activations),
        reference: impl Fn(reference::Head<'_>) -> (Vec<f64>, Vec<f64>),
    ) -> [Comparison; 2] {
        let (b, inp, rows) = (self.b, self.inp, self.hidden.1.len() / self.inp);
        let (weight, bias, softcap) = (&self.weight, self.bias.as_deref(), self.softcap);
        let case = format!("{kind} [{rows}, {inp}] x {}, softcap {softcap:?}", self.weight.len() / inp);
        let (mut out, mut d_x) = (poisoned_reals(b, rows), poisoned(b, rows, inp));
        operation(&mut out, &mut d_x);
        let [want, plain] = [Rounding::Exact, Rounding::Bf16]
            .map(|rounding| reference(reference::Head { weight, bias, inp, softcap, rounding }));
        [
            Comparison::real(format!("distances {case}"), ok(b.read_reals(&out)), want.0, UNITS).plainly(plain.0),
            Comparison::stored(format!("d_hidden {case}"), ok(b.read_activations(&d_x)), want.1, 3.0 * UNITS)
                .plainly(plain.1),
        ]
    }
}

pub(super) fn refusals<B: Backend>(b: &B) {
    let layer = ok(b.tied_head(&ok(b.pack_embedding(&[0.0; 12], 4, 3))));
    let head = Head::uncapped(&layer);
    let (beyond, targets) = (ok(b.upload_indices(&[0, 4])), ok(b.upload_indices(&[0, 3])));
    let (hidden, mut losses) = (poisoned(b, 2, 3), poisoned_reals(b, 2));
    let (mut x, mut d_hidden) = (poisoned(b, 4, 3), poisoned(b, 2, 3));
    refused("linear_divergence", b.linear_divergence(&hidden, &x, head, Divergence::Kl, &mut losses, &mut d_hidden));
    refused("linear_divergence", b.linear_divergence(&hidden, &d_hidden, head, Divergence::Mse, &mut losses, &mut x));
    refused("linear_emd", b.linear_emd(&hidden, head, &beyond, Emd::Exact, &mut losses, &mut d_hidden));
    refused("linear_emd", b.linear_emd(&hidden, head, &targets, Emd::Exact, &mut poisoned_reals(b, 3), &mut d_hidden));
    for cap in [0.0, -1.0, f32::INFINITY, f32::NAN] {
        let head = Head { weight: &layer, softcap: Some(cap) };
        refused(
            "linear_divergence",
            b.linear_divergence(&hidden, &hidden, head, Divergence::Kl, &mut losses, &mut d_hidden),
        );
        refused("linear_emd", b.linear_emd(&hidden, head, &targets, Emd::Exact, &mut losses, &mut d_hidden));
    }
}
