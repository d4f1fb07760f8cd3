//! Output head: cross-entropy, log-probabilities and logits.
//!
//! For losses, the logits never exist as a whole. The vocabulary is processed in blocks with a running softmax, as attention processes keys
//! and values (FlashAttention, 2205.14135): the rows of the weight are both keys and values.

use super::attention::{add_exponentials, exponential, row_max};
use super::buffers::{IndexVector, Matrix, Vector};
use super::check::{below, length, shape};
use super::exp::ln;
use super::footprint::{CpuFootprint, bytes};
use super::linear::base;
use super::product::{Factor, MatMut, MatRef, Store, Term};
use super::simd::{LANES, add_lanes, add_product, scale};
use super::view::ViewMut;
use super::{CpuBackend, softcap};
use crate::contract::{Head, HeadOps, HeadScratch, Result, check_softcap};

/// Rows and columns of the block of logits that exists at a time: it fits into the caches.
const ROWS: usize = 1024;
const COLUMNS: usize = 1024;

/// Distance between rows of logits, in elements: one cache line more than a row. Rows that are a large power of two apart would share a few
/// cache sets.
pub(super) fn stride(columns: usize) -> usize {
    columns.next_multiple_of(LANES) + LANES
}

/// Number of elements of a block of logits.
fn logits_size(rows: usize, vocab: usize) -> usize {
    rows.min(ROWS) * stride(vocab.min(COLUMNS))
}

/// Number of elements of the gradient sums.
fn sums_size(rows: usize, hidden: usize) -> usize {
    rows.min(ROWS) * hidden
}

/// What to compute from the logits.
enum Wanted<'a> {
    /// Losses, and the gradient of their sum with respect to the hidden states.
    Losses(Option<&'a mut Matrix>),
    /// Log-probabilities of the targets.
    LogProbabilities,
}

impl HeadOps for CpuBackend {
    fn linear_cross_entropy(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &IndexVector,
        losses: &mut Vector,
        d_hidden: Option<&mut Matrix>,
    ) -> Result<()> {
        if let Some(d_hidden) = &d_hidden {
            shape("linear_cross_entropy", "d_hidden", d_hidden, hidden.rows, hidden.cols)?;
        }
        let wanted = Wanted::Losses(d_hidden);
        by_chunks("linear_cross_entropy", self, hidden, head, targets, losses, wanted)
    }

    fn log_probabilities(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &IndexVector,
        out: &mut Vector,
    ) -> Result<()> {
        by_chunks("log_probabilities", self, hidden, head, targets, out, Wanted::LogProbabilities)
    }

    fn logits(&self, hidden: &Matrix, head: Head<'_, Self>, out: &mut Vector) -> Result<()> {
        let Head { weight: head, softcap } = head;
        check_softcap("logits", softcap)?;
        shape("logits", "hidden", hidden, hidden.rows, head.inp())?;
        length("logits", "out", out.len(), hidden.rows * head.out())?;
        base(self, hidden.factor(), head, None, MatMut::new(out.data_mut(), hidden.rows, head.out()).into());
        if let Some(cap) = softcap {
            self.threads.for_each(out.data_mut().chunks_mut(head.out()).collect(), |row| softcap::forward(row, cap));
        }
        Ok(())
    }
}

fn by_chunks(
    operation: &'static str,
    b: &CpuBackend,
    hidden: &Matrix,
    head: Head<'_, CpuBackend>,
    targets: &IndexVector,
    out: &mut Vector,
    mut wanted: Wanted<'_>,
) -> Result<()> {
    let (rows, inp, vocab) = (hidden.rows, head.weight.inp(), head.weight.out());
    check_softcap(operation, head.softcap)?;
    shape(operation, "hidden", hidden, rows, inp)?;
    length(operation, "targets", targets.values.len(), rows)?;
    length(operation, "the result", out.len(), rows)?;
    below(operation, "targets", &targets.values, vocab)?;
    let has_gradient = matches!(wanted, Wanted::Losses(Some(_)));
    let mut logits = b.memory.take(logits_size(rows, vocab), "logits")?;
    let mut sums =
        b.memory.take(if has_gradient { sums_size(rows, inp) } else { 0 }, "the gradient of hidden states")?;
    for first in (0..rows).step_by(ROWS) {
        let chunk = first..(first + ROWS).min(rows);
        let elements = chunk.start * inp..chunk.end * inp;
        let (targets, out) = (&targets.values[chunk.clone()], &mut out.data_mut()[chunk.clone()]);
        let gradient = has_gradient.then(|| &mut sums.as_mut_slice()[..elements.len()]);
        let hidden = hidden.view().part(elements.clone()).factor(inp);
        let softmaxes = go_through(b, hidden, head, targets, logits.as_mut_slice(), gradient);
        let sign = if matches!(wanted, Wanted::LogProbabilities) { -1.0 } else { 1.0 };
        for (out, softmax) in out.iter_mut().zip(&softmaxes) {
            *out = (sign * softmax.negative_log_likelihood()) as f32;
        }
        if let Wanted::Losses(Some(d_hidden)) = &mut wanted {
            let sums = &sums.as_slice()[..elements.len()];
            finish_gradient(b, head, targets, &softmaxes, sums, d_hidden.view_mut().part(elements));
        }
    }
    Ok(())
}

/// Processes the vocabulary block by block. `gradient`, `[T, hidden]`, if given, becomes the sum of the weight's rows, each times its
/// exponential and the slope of the softcap, without the target's row.
fn go_through(
    b: &CpuBackend,
    hidden: Factor<'_>,
    head: Head<'_, CpuBackend>,
    targets: &[u32],
    logits: &mut [f32],
    mut gradient: Option<&mut [f32]>,
) -> Vec<Softmax> {
    let Head { weight: head, softcap } = head;
    let (rows, inp) = (targets.len(), head.inp());
    let mut softmaxes = vec![Softmax::default(); rows];
    for first in (0..head.out()).step_by(COLUMNS) {
        let block = first..(first + COLUMNS).min(head.out());
        let stride = stride(block.len());
        let (weight, logits) = (head.weight.some_rows(block.clone()), &mut logits[..rows * stride]);
        let store = head.bias.as_ref().map_or(Store::Overwrite, |bias| Store::Bias(&bias[block.clone()]));
        b.products(MatMut::strided(logits, rows, block.len(), stride), store, &[Term::new(hidden, weight.t())]);
        let piece = b.threads.rows_per_piece(rows, block.len());
        let rows_of = softmaxes.chunks_mut(piece).zip(logits.chunks_mut(piece * stride)).zip(targets.chunks(piece));
        b.threads.for_each(rows_of.collect(), |((softmaxes, logits), targets): ((&mut [Softmax], &mut [f32]), _)| {
            for ((softmax, logits), &target) in softmaxes.iter_mut().zip(logits.chunks_mut(stride)).zip(targets) {
                let (logits, target) = (&mut logits[..block.len()], (target as usize).checked_sub(first));
                match softcap {
                    None => softmax.meet(logits, target),
                    Some(cap) => softmax.meet_capped(logits, target, cap),
                }
            }
        });
        if let Some(gradient) = &mut gradient {
            let store = if first == 0 { Store::Overwrite } else { Store::Add };
            if store == Store::Add {
                shrink(gradient, &softmaxes);
            }
            let exponentials = MatRef::strided(logits, rows, block.len(), stride);
            b.products(MatMut::new(gradient, rows, inp), store, &[Term::new(exponentials, weight)]);
        }
    }
    softmaxes
}

/// Scales the sums of earlier blocks to the largest logits so far, as the exponentials now are.
fn shrink(gradient: &mut [f32], softmaxes: &[Softmax]) {
    let rows = gradient.chunks_exact_mut(gradient.len() / softmaxes.len());
    for (sums, softmax) in rows.zip(softmaxes).filter(|(_, softmax)| softmax.shrunk != 1.0) {
        scale(sums, softmax.shrunk);
    }
}

/// `d_hidden = sums / sum of exponentials + (p - 1) * the target's row of the weight`, where `p` is the target's probability. The slope of
/// the softcap is a factor of the second term, too.
fn finish_gradient(
    b: &CpuBackend,
    head: Head<'_, CpuBackend>,
    targets: &[u32],
    softmaxes: &[Softmax],
    sums: &[f32],
    d_hidden: ViewMut<'_>,
) {
    let Head { weight: head, softcap } = head;
    let inp = head.inp();
    let piece = b.threads.rows_per_piece(targets.len(), inp);
    let rows = targets.chunks(piece).zip(softmaxes.chunks(piece)).zip(sums.chunks(piece * inp));
    b.threads.for_each(d_hidden.chunks(piece * inp).zip(rows).collect(), |(d_hidden, ((targets, softmaxes), sums))| {
        let mut scratch = vec![0.0; inp];
        for (((mut d_hidden, &target), softmax), sums) in
            d_hidden.chunks(inp).zip(targets).zip(softmaxes).zip(sums.chunks_exact(inp))
        {
            d_hidden.set(&mut scratch, |d_hidden| {
                head.weight.scaled_row(target as usize, softmax.gradient_of_target(softcap), d_hidden);
                add_product(d_hidden, (1.0 / softmax.sum()) as f32, sums);
            });
        }
    });
}

/// Running softmax of a row of logits.
///
/// Exponentials are summed in sixteen f32 lanes over the whole row, as torch's f32 log-softmax does on AVX-512. That sum is too low by
/// about 9e-6 for a vocabulary of 49,152, which affects the gradient of confident rows. With a more exact sum, the gradients of the first
/// step would differ from PEFT's by 2.6e-4 instead of 3e-6.
#[derive(Clone, Debug)]
struct Softmax {
    /// The initial maximum is finite, so that logits of minus infinity get the exponential 0, not NaN.
    max: f32,
    lanes: [f32; LANES],
    /// Factor by which the last block scaled the exponentials of earlier ones.
    shrunk: f32,
    /// The target's.
    logit: f32,
}

impl Default for Softmax {
    fn default() -> Self {
        Self { max: f32::MIN, lanes: [0.0; LANES], shrunk: 1.0, logit: f32::NAN }
    }
}

impl Softmax {
    /// Replaces further logits by exponentials relative to the largest one so far, and the target's by zero: when the model is certain, the
    /// target would dominate the other terms of the gradient. `target` may be beyond these logits.
    fn meet(&mut self, logits: &mut [f32], target: Option<usize>) {
        let target = target.filter(|&target| target < logits.len());
        if let Some(target) = target {
            self.logit = logits[target];
        }
        let max = row_max(logits).max(self.max);
        self.shrunk = if max == self.max { 1.0 } else { exponential(self.max - max) };
        if self.shrunk != 1.0 {
            scale(&mut self.lanes, self.shrunk);
        }
        add_exponentials(logits, max, &mut self.lanes);
        if let Some(target) = target {
            logits[target] = 0.0;
        }
        self.max = max;
    }

    /// The same for logits that are capped first. Each exponential is multiplied by the slope of the cap after it is summed.
    fn meet_capped(&mut self, logits: &mut [f32], target: Option<usize>, cap: f32) {
        softcap::forward(logits, cap);
        let mut capped = [0.0; COLUMNS];
        capped[..logits.len()].copy_from_slice(logits);
        self.meet(logits, target);
        softcap::backward(logits, &capped, cap);
    }

    /// The gradient of the loss with respect to the target's logit before the cap: `p - 1`, times the slope.
    fn gradient_of_target(&self, softcap: Option<f32>) -> f32 {
        let gradient = (f64::from(exponential(self.logit - self.max)) / self.sum() - 1.0) as f32;
        softcap.map_or(gradient, |cap| gradient * softcap::slope(self.logit, cap))
    }

    fn sum(&self) -> f64 {
        f64::from(add_lanes(self.lanes))
    }

    /// `-log softmax(logits)[target]`.
    fn negative_log_likelihood(&self) -> f64 {
        f64::from(self.max) + ln(self.sum()) - f64::from(self.logit)
    }
}

impl HeadScratch for CpuFootprint {
    fn cross_entropy(&self, rows: usize, vocab: usize, hidden: usize) -> Vec<usize> {
        [logits_size(rows, vocab), sums_size(rows, hidden)].map(bytes).to_vec()
    }
}
