//! The output head and cross-entropy.

use super::buffers::Matrix;
use super::linear::{LinearShape, linear};
use super::{ReferenceBackend, Rounding};
use crate::check::{below, length, shape};
use crate::contract::{HeadOps, Result, check_softcap};

/// An output head. Its losses and distances come with the gradient of their sum with respect to the hidden states.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    /// `[vocab, hidden]`.
    pub weight: &'a [f64],
    /// `[vocab]`.
    pub bias: Option<&'a [f64]>,
    /// The hidden size.
    pub inp: usize,
    /// See [`crate::Head::softcap`].
    pub softcap: Option<f32>,
    /// Of the tensors that an unfused implementation stores.
    pub rounding: Rounding,
}

impl Head<'_> {
    /// `cap(hidden Wᵀ + bias)`, `[rows, vocab]`.
    #[must_use]
    pub fn logits(&self, hidden: &[f64]) -> Vec<f64> {
        let shape = LinearShape { rows: hidden.len() / self.inp, inp: self.inp, out: self.weight.len() / self.inp };
        let capped = |logit: f64| self.softcap.map(f64::from).map_or(logit, |cap| cap * (logit / cap).tanh());
        let (logits, _) = linear(shape, hidden, self.weight, self.bias, None);
        logits.into_iter().map(|logit| self.rounding.round(capped(logit))).collect()
    }

    /// `log p(targets[n] | hidden[n])`.
    #[must_use]
    pub fn log_probabilities(&self, hidden: &[f64], targets: &[u32]) -> Vec<f64> {
        self.rows(hidden).zip(targets).map(|(logits, &target)| logits[target as usize] - log_sum_exp(&logits)).collect()
    }

    /// `(losses, d_hidden)`.
    #[must_use]
    pub fn cross_entropy(&self, hidden: &[f64], targets: &[u32]) -> (Vec<f64>, Vec<f64>) {
        let losses: Vec<f64> = self.log_probabilities(hidden, targets).into_iter().map(|log_p| -log_p).collect();
        let d_hidden = self.cross_entropy_gradient(hidden, targets, &losses);
        (losses, d_hidden)
    }

    /// `d_hidden` of [`Head::cross_entropy`], computed from given losses: `losses[n] + logits[n][targets[n]]` is the log-sum-exp of row `n`.
    #[must_use]
    pub fn cross_entropy_gradient(&self, hidden: &[f64], targets: &[u32], losses: &[f64]) -> Vec<f64> {
        let rows = self.rows(hidden).zip(targets).zip(losses);
        rows.flat_map(|((logits, &target), loss)| {
            let log_sum_exp = loss + logits[target as usize];
            let mut d_logits: Vec<f64> =
                logits.iter().map(|logit| self.rounding.round((logit - log_sum_exp).exp())).collect();
            d_logits[target as usize] -= 1.0;
            self.backward(&logits, &d_logits)
        })
        .collect()
    }

    /// The logits, row by row.
    pub(super) fn rows(&self, hidden: &[f64]) -> impl Iterator<Item = Vec<f64>> {
        hidden.chunks_exact(self.inp).map(|row| self.logits(row))
    }

    /// The gradient of one hidden state, from its logits and their gradient.
    pub(super) fn backward(&self, logits: &[f64], d_logits: &[f64]) -> Vec<f64> {
        let slope = |logit: f64| self.softcap.map_or(1.0, |cap| 1.0 - (logit / f64::from(cap)).powi(2));
        let d_uncapped: Vec<f64> = logits.iter().zip(d_logits).map(|(&logit, d)| d * slope(logit)).collect();
        self.stored(&weighted_sum(&self.stored(&d_uncapped), self.weight))
    }

    pub(super) fn stored(&self, values: &[f64]) -> Vec<f64> {
        values.iter().map(|&value| self.rounding.round(value)).collect()
    }
}

pub(super) fn log_sum_exp(logits: &[f64]) -> f64 {
    let max = logits.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    max + logits.iter().map(|logit| (logit - max).exp()).sum::<f64>().ln()
}

/// The sum of the rows of a matrix, each times its weight.
pub(super) fn weighted_sum(weights: &[f64], rows: &[f64]) -> Vec<f64> {
    let mut sum = vec![0.0; rows.len() / weights.len()];
    for (weight, row) in weights.iter().zip(rows.chunks_exact(sum.len())) {
        sum.iter_mut().zip(row).for_each(|(sum, x)| *sum += weight * x);
    }
    sum
}

impl HeadOps for ReferenceBackend {
    fn linear_cross_entropy(
        &self,
        hidden: &Matrix,
        head: crate::Head<'_, Self>,
        targets: &Vec<u32>,
        losses: &mut Vec<f64>,
        d_hidden: Option<&mut Matrix>,
    ) -> Result<()> {
        const OPERATION: &str = "linear_cross_entropy";
        check_targets(OPERATION, hidden, head, targets, losses.len())?;
        if let Some(d_hidden) = &d_hidden {
            shape(OPERATION, "d_hidden", d_hidden, hidden.rows, hidden.cols)?;
        }
        let (values, gradient) = exact(OPERATION, head)?.cross_entropy(&hidden.values, targets);
        *losses = values;
        if let Some(d_hidden) = d_hidden {
            d_hidden.values = self.stored(gradient);
        }
        Ok(())
    }

    fn log_probabilities(
        &self,
        hidden: &Matrix,
        head: crate::Head<'_, Self>,
        targets: &Vec<u32>,
        out: &mut Vec<f64>,
    ) -> Result<()> {
        check_targets("log_probabilities", hidden, head, targets, out.len())?;
        *out = exact("log_probabilities", head)?.log_probabilities(&hidden.values, targets);
        Ok(())
    }

    fn logits(&self, hidden: &Matrix, head: crate::Head<'_, Self>, out: &mut Vec<f64>) -> Result<()> {
        shape("logits", "hidden", hidden, hidden.rows, head.weight.inp())?;
        length("logits", "out", out.len(), hidden.rows * head.weight.out())?;
        *out = exact("logits", head)?.logits(&hidden.values);
        Ok(())
    }
}

pub(super) fn check_targets(
    operation: &'static str,
    hidden: &Matrix,
    head: crate::Head<'_, ReferenceBackend>,
    targets: &[u32],
    out: usize,
) -> Result<()> {
    shape(operation, "hidden", hidden, hidden.rows, head.weight.inp())?;
    length(operation, "targets", targets.len(), hidden.rows)?;
    length(operation, "the result", out, hidden.rows)?;
    below(operation, "targets", targets, head.weight.out())
}

pub(super) fn exact<'a>(operation: &'static str, head: crate::Head<'a, ReferenceBackend>) -> Result<Head<'a>> {
    let crate::Head { weight: layer, softcap } = head;
    check_softcap(operation, softcap)?;
    let (weight, bias) = (&layer.weight.values, layer.bias.as_deref());
    Ok(Head { weight, bias, inp: layer.inp(), softcap, rounding: Rounding::Exact })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    fn output_head() {
        let mut source = Source::new(6);
        for (inp, vocab, targets) in [(3, 5, vec![0, 4, 2, 2]), (7, 2, vec![1]), (2, 33, vec![32, 0])] {
            let (hidden, w, bias) = (source.reals(inp * targets.len()), source.reals(vocab * inp), source.reals(vocab));
            // The cap is as large as a typical logit.
            for softcap in [None, Some(2.0)] {
                let head = Head { weight: &w, bias: Some(&bias), inp, softcap, rounding: Rounding::Exact };
                let (losses, d_hidden) = head.cross_entropy(&hidden, &targets);
                let ones = vec![1.0; losses.len()];
                check("d_hidden", &hidden, &ones, &d_hidden, |h| head.cross_entropy(h, &targets).0);
                for (loss, log_p) in losses.iter().zip(head.log_probabilities(&hidden, &targets)) {
                    assert!((loss + log_p).abs() < 1e-12);
                }
            }
        }
    }
}
