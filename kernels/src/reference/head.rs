//! The output head and cross-entropy.

use super::Rounding;
use super::linear::{LinearShape, linear};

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
