//! Distances at the output head.

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transport;

use super::ReferenceBackend;
use super::buffers::Matrix;
use super::head::{Head, check_targets, exact, log_sum_exp, weighted_sum};
use crate::check::shape;
use crate::contract::{DistanceOps, Divergence, Emd, Result, check_distance};

impl Head<'_> {
    /// See [`crate::DistanceOps::linear_divergence`].
    #[must_use]
    pub fn divergence(&self, hidden: &[f64], reference: &[f64], kind: Divergence) -> (Vec<f64>, Vec<f64>) {
        self.distances(hidden, self.rows(reference), |logits, reference| divergence(logits, &reference, kind))
    }

    /// See [`crate::DistanceOps::linear_emd`].
    #[must_use]
    pub fn emd(&self, hidden: &[f64], targets: &[u32], kind: Emd) -> (Vec<f64>, Vec<f64>) {
        let units = self.stored(&unit_rows(self.weight, self.inp));
        self.distances(hidden, targets.iter(), |logits, &target| emd(logits, &units, target as usize, kind))
    }

    /// `of_row` gives the distance from a row of logits to its goal, and the gradient with respect to the logits.
    fn distances<T>(
        &self,
        hidden: &[f64],
        goals: impl Iterator<Item = T>,
        of_row: impl Fn(&[f64], T) -> (f64, Vec<f64>),
    ) -> (Vec<f64>, Vec<f64>) {
        let (mut distances, mut d_hidden) = (Vec::new(), Vec::new());
        for (logits, goal) in self.rows(hidden).zip(goals) {
            let (distance, d_logits) = of_row(&logits, goal);
            distances.push(self.rounding.round(distance));
            d_hidden.extend(self.backward(&logits, &d_logits));
        }
        (distances, d_hidden)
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

impl DistanceOps for ReferenceBackend {
    fn linear_divergence(
        &self,
        hidden: &Matrix,
        reference: &Matrix,
        head: crate::Head<'_, Self>,
        kind: Divergence,
        losses: &mut Vec<f64>,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        check_distance("linear_divergence", hidden, head.weight.inp(), losses.len(), d_hidden)?;
        shape("linear_divergence", "reference", reference, hidden.rows, hidden.cols)?;
        let (values, gradient) = exact("linear_divergence", head)?.divergence(&hidden.values, &reference.values, kind);
        (*losses, d_hidden.values) = (values, self.stored(gradient));
        Ok(())
    }

    fn linear_emd(
        &self,
        hidden: &Matrix,
        head: crate::Head<'_, Self>,
        targets: &Vec<u32>,
        kind: Emd,
        distances: &mut Vec<f64>,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        check_targets("linear_emd", hidden, head, targets, distances.len())?;
        shape("linear_emd", "d_hidden", d_hidden, hidden.rows, hidden.cols)?;
        let (values, gradient) = exact("linear_emd", head)?.emd(&hidden.values, targets, kind);
        (*distances, d_hidden.values) = (values, self.stored(gradient));
        Ok(())
    }
}
