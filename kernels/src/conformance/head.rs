//! Output head: cross-entropy, log-probabilities, logits, untied with bias and tied, with a softcap and without.

use super::source::{poisoned, poisoned_reals};
use super::{Comparison, Source, ok, refused};
use crate::reference::{self, Rounding};
use crate::{Backend, Head};

pub(super) fn compare<B: Backend>(b: &B) -> Vec<Comparison> {
    compare_up_to(b, usize::MAX)
}

/// The same without the large vocabulary.
pub(super) fn compare_short<B: Backend>(b: &B) -> Vec<Comparison> {
    compare_up_to(b, 2000)
}

fn compare_up_to<B: Backend>(b: &B, largest: usize) -> Vec<Comparison> {
    let mut source = Source::new(800);
    let mut all = Vec::new();
    for (rows, hidden, vocab, tied) in [
        (1, 1, 2, false),
        (1, 64, 1000, true),
        (33, 31, 129, false),
        (127, 16, 1000, true),
        (1000, 8, 33, true),
        // Several chunks of rows, and several chunks of a long K.
        (70, 8, 150_001, true),
        // More than one chunk of rows and of columns.
        (1030, 4, 1029, true),
    ] {
        if vocab <= largest {
            all.extend(one(b, &mut source, rows, hidden, vocab, tied, None));
        }
    }
    // Caps as large as a typical logit, and Gemma's, which is far larger. The vocabulary of 1029 has two blocks.
    for (rows, hidden, vocab, tied, cap) in
        [(33, 31, 129, false, 5.0), (9, 16, 1029, true, 3.0), (5, 8, 1000, true, 30.0)]
    {
        all.extend(one(b, &mut source, rows, hidden, vocab, tied, Some(cap)));
    }
    all
}

/// Typical error of the sum of exponentials, in units of f32's rounding error. Each lane adds one sixteenth of the vocabulary in f32, one
/// element after the other (docs/design/kernels.md), and the rounding errors are random. The error has the same sign in a whole row of the gradient.
fn lane_sum_error(vocab: usize) -> f64 {
    (vocab as f64 / 16.0).sqrt()
}

fn one<B: Backend>(
    b: &B,
    source: &mut Source,
    rows: usize,
    hidden: usize,
    vocab: usize,
    tied: bool,
    softcap: Option<f32>,
) -> Vec<Comparison> {
    let case = format!("[{rows}, {hidden}] x {vocab}, tied {tied}, softcap {softcap:?}");
    let (values, bias) = (source.frozen(b, vocab, hidden, 1.0), source.frozen(b, 1, vocab, 2.0));
    let layer = match tied {
        true => ok(b.tied_head(&ok(b.pack_embedding(&values, vocab, hidden)))),
        false => ok(b.pack_linear(&values, vocab, hidden, Some(&bias))),
    };
    let head = Head { weight: &layer, softcap };
    let (w, bias) = (super::widen(&values), super::widen(&bias));
    let bias = (!tied).then_some(&bias[..]);
    let (x, x_stored) = source.matrix(b, rows, hidden, 1.0);
    let mut ids = source.indices(rows, vocab);
    ids[0] = vocab as u32 - 1;
    let targets = ok(b.upload_indices(&ids));
    let exact = reference::Head { weight: &w, bias, inp: hidden, softcap, rounding: Rounding::Exact };
    let plain = reference::Head { rounding: Rounding::Bf16, ..exact };
    let (want, exact_d) = exact.cross_entropy(&x_stored, &ids);
    let (plain_losses, plain_d) = plain.cross_entropy(&x_stored, &ids);

    let (mut losses, mut d_x) = (poisoned_reals(b, rows), poisoned(b, rows, hidden));
    ok(b.linear_cross_entropy(&x, head, &targets, &mut losses, Some(&mut d_x)));
    let losses = ok(b.read_reals(&losses));
    // Backends may sum the exponentials differently (docs/design/kernels.md), and the error of the sum affects a whole row of the gradient. So the
    // gradient is compared closely with one computed from the sum that the backend's losses imply, and less closely with the exact
    // gradient.
    let own_d = exact.cross_entropy_gradient(&x_stored, &ids, &super::widen(&losses));
    let d_x = ok(b.read_activations(&d_x));
    let mut all = vec![
        Comparison::real(format!("losses {case}"), losses, want.clone(), 16.0).plainly(plain_losses.clone()),
        Comparison::stored(format!("d_hidden by its losses {case}"), d_x.clone(), own_d, 32.0).plainly(plain_d.clone()),
        Comparison::stored(format!("d_hidden {case}"), d_x, exact_d, 32.0 + lane_sum_error(vocab)).plainly(plain_d),
    ];
    let mut losses = poisoned_reals(b, rows);
    ok(b.linear_cross_entropy(&x, head, &targets, &mut losses, None));
    all.push(
        Comparison::real(format!("losses alone {case}"), ok(b.read_reals(&losses)), want, 16.0)
            .plainly(plain_losses.clone()),
    );
    let mut log_p = poisoned_reals(b, rows);
    ok(b.log_probabilities(&x, head, &targets, &mut log_p));
    let want = exact.log_probabilities(&x_stored, &ids);
    let plain_log_p = plain_losses.iter().map(|loss| -loss).collect();
    all.push(
        Comparison::real(format!("log_probabilities {case}"), ok(b.read_reals(&log_p)), want, 16.0)
            .plainly(plain_log_p),
    );
    if vocab <= 1000 {
        let mut logits = poisoned_reals(b, rows * vocab);
        ok(b.logits(&x, head, &mut logits));
        let want = exact.logits(&x_stored);
        all.push(
            Comparison::real(format!("logits {case}"), ok(b.read_reals(&logits)), want, 16.0)
                .plainly(plain.logits(&x_stored)),
        );
    }
    all
}

pub(super) fn refusals<B: Backend>(b: &B) {
    let layer = ok(b.tied_head(&ok(b.pack_embedding(&[0.0; 12], 4, 3))));
    let head = Head::uncapped(&layer);
    let (beyond, targets) = (ok(b.upload_indices(&[0, 4])), ok(b.upload_indices(&[0, 3])));
    let (hidden, mut losses) = (poisoned(b, 2, 3), poisoned_reals(b, 2));
    refused("linear_cross_entropy", b.linear_cross_entropy(&hidden, head, &beyond, &mut losses, None));
    refused("log_probabilities", b.log_probabilities(&hidden, head, &beyond, &mut losses));
    refused("logits", b.logits(&hidden, head, &mut losses));
    for cap in [0.0, -1.0, f32::INFINITY, f32::NAN] {
        let head = Head { weight: &layer, softcap: Some(cap) };
        refused("linear_cross_entropy", b.linear_cross_entropy(&hidden, head, &targets, &mut losses, None));
        refused("log_probabilities", b.log_probabilities(&hidden, head, &targets, &mut losses));
        refused("logits", b.logits(&hidden, head, &mut poisoned_reals(b, 8)));
    }
}
