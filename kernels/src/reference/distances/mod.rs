//! Distances at the output head.

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transport;

use super::Rounding;
use super::head::{log_sum_exp, logits};
use crate::{Divergence, Emd};

/// An output head. Its methods return a distance for each row of hidden states, and the gradient of their sum.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    /// `[vocab, hidden]`.
    pub weight: &'a [f64],
    /// `[vocab]`.
    pub bias: Option<&'a [f64]>,
    /// The hidden size.
    pub inp: usize,
    /// Of the tensors that an unfused implementation stores.
    pub rounding: Rounding,
}

impl Head<'_> {
    /// See [`crate::Layers::linear_divergence`].
    #[must_use]
    pub fn divergence(&self, hidden: &[f64], reference: &[f64], kind: Divergence) -> (Vec<f64>, Vec<f64>) {
        let rows = hidden.chunks_exact(self.inp).zip(reference.chunks_exact(self.inp));
        self.backward(rows.map(|(hidden, reference)| divergence(&self.logits(hidden), &self.logits(reference), kind)))
    }

    /// See [`crate::Layers::linear_emd`].
    #[must_use]
    pub fn emd(&self, hidden: &[f64], targets: &[u32], kind: Emd) -> (Vec<f64>, Vec<f64>) {
        let units = self.stored(&unit_rows(self.weight, self.inp));
        let rows = hidden.chunks_exact(self.inp).zip(targets);
        self.backward(rows.map(|(hidden, &target)| emd(&self.logits(hidden), &units, target as usize, kind)))
    }

    fn stored(&self, values: &[f64]) -> Vec<f64> {
        values.iter().map(|&value| self.rounding.round(value)).collect()
    }

    fn logits(&self, row: &[f64]) -> Vec<f64> {
        self.stored(&logits(row, 1, self.weight, self.weight.len() / self.inp, self.bias))
    }

    /// From the distance of each row and its gradient with respect to the logits.
    fn backward(&self, rows: impl Iterator<Item = (f64, Vec<f64>)>) -> (Vec<f64>, Vec<f64>) {
        let (distances, d_hidden): (Vec<_>, Vec<_>) =
            rows.map(|(distance, d_logits)| (distance, weighted_sum(&self.stored(&d_logits), self.weight))).unzip();
        (self.stored(&distances), self.stored(&d_hidden.concat()))
    }
}

/// The divergence of one row, and its gradient with respect to the logits.
fn divergence(logits: &[f64], reference: &[f64], kind: Divergence) -> (f64, Vec<f64>) {
    let differences = difference(logits, reference);
    match kind {
        Divergence::Mse => {
            let vocab = logits.len() as f64;
            (dot(&differences, &differences) / vocab, differences.iter().map(|d| 2.0 * d / vocab).collect())
        }
        Divergence::Kl => {
            let p = softmax(reference);
            (log_sum_exp(logits) - log_sum_exp(reference) - dot(&p, &differences), difference(&softmax(logits), &p))
        }
    }
}

/// The earth mover's distance of one row, and its gradient with respect to the logits.
fn emd(logits: &[f64], units: &[f64], target: usize, kind: Emd) -> (f64, Vec<f64>) {
    let (q, inp) = (softmax(logits), units.len() / logits.len());
    let (centroid, target) = (weighted_sum(&q, units), &units[target * inp..][..inp]);
    let (distance, d_centroid) = match kind {
        Emd::LowerBound => (lower_bound(target, &centroid), difference(&centroid, target)),
        Emd::Exact => (dot(target, &difference(target, &centroid)), target.iter().map(|x| -x).collect()),
    };
    let d_q: Vec<f64> = units.chunks_exact(inp).map(|unit| dot(unit, &d_centroid)).collect();
    let mean = dot(&q, &d_q);
    (distance, q.iter().zip(d_q).map(|(q, d_q)| q * (d_q - mean)).collect())
}

/// Of the earth mover's distance between distributions with these centroids, by Jensen's inequality.
fn lower_bound(a: &[f64], b: &[f64]) -> f64 {
    let between = difference(a, b);
    0.5 * dot(&between, &between)
}

fn unit_rows(weight: &[f64], inp: usize) -> Vec<f64> {
    let rows = weight.chunks_exact(inp).map(|row| (row, dot(row, row).sqrt().max(Emd::LEAST_NORM.into())));
    rows.flat_map(|(row, norm)| row.iter().map(move |x| x / norm)).collect()
}

/// The sum of the rows of a matrix, each times its weight.
fn weighted_sum(weights: &[f64], rows: &[f64]) -> Vec<f64> {
    let mut sum = vec![0.0; rows.len() / weights.len()];
    for (weight, row) in weights.iter().zip(rows.chunks_exact(sum.len())) {
        sum.iter_mut().zip(row).for_each(|(sum, x)| *sum += weight * x);
    }
    sum
}

fn softmax(logits: &[f64]) -> Vec<f64> {
    let log_sum_exp = log_sum_exp(logits);
    logits.iter().map(|logit| (logit - log_sum_exp).exp()).collect()
}

fn difference(a: &[f64], b: &[f64]) -> Vec<f64> {
    a.iter().zip(b).map(|(a, b)| a - b).collect()
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}
