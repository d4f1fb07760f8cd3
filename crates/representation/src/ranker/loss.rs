//! Cosine scores and the listwise loss.

use crate::Matrix;
use crate::matrix::{add_scaled, dot};

/// Keeps the cosine with a zero vector at 0.
const SHORTEST: f64 = 1e-8;

/// The softmax of `scale · values`.
pub(super) fn softmax(values: &[f64], scale: f64) -> Vec<f64> {
    let largest = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let weights: Vec<f64> = values.iter().map(|value| (scale * (value - largest)).exp()).collect();
    let sum: f64 = weights.iter().sum();
    weights.iter().map(|weight| weight / sum).collect()
}

fn length(row: &[f64]) -> f64 {
    dot(row, row).sqrt().max(SHORTEST)
}

/// The cosine of the first row with each other one.
pub(super) fn cosines(rows: &Matrix) -> Vec<f64> {
    rows.rows().skip(1).map(|row| dot(&rows[0], row) / (length(&rows[0]) * length(row))).collect()
}

pub(super) fn cosines_backward(rows: &Matrix, d_cosines: &[f64]) -> Matrix {
    let mut d_rows = Matrix::zeros(rows.height(), rows.width());
    for ((row, cosine), d_cosine) in (1..).zip(cosines(rows)).zip(d_cosines) {
        for (own, other) in [(0, row), (row, 0)] {
            let factor = d_cosine / length(&rows[own]);
            add_scaled(&mut d_rows[own], factor / length(&rows[other]), &rows[other]);
            add_scaled(&mut d_rows[own], -factor * cosine / length(&rows[own]), &rows[own]);
        }
    }
    d_rows
}

/// `KL(p* ‖ softmax(scores / temperature))` and its gradient, where `p*` is uniform over the safe candidates.
pub(super) fn listwise(scores: &[f64], safe: &[bool], temperature: f64) -> (f64, Vec<f64>) {
    let target = 1.0 / safe.iter().filter(|safe| **safe).count() as f64;
    let probabilities = softmax(scores, 1.0 / temperature);
    let candidates = || probabilities.iter().zip(safe);
    let loss = candidates().filter(|(_, safe)| **safe).map(|(p, _)| target * (target / p).ln()).sum();
    (loss, candidates().map(|(p, safe)| (p - target * f64::from(*safe)) / temperature).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assert_close;

    #[test]
    fn losses_and_gradients_with_known_numbers() {
        let check = |scores: &[f64], safe: &[u8], temperature: f64, p: &[f64], loss: f64, gradient: &[f64]| {
            let found = listwise(scores, &safe.iter().map(|safe| *safe == 1).collect::<Vec<_>>(), temperature);
            assert_close(&softmax(scores, 1.0 / temperature), p, 1e-6);
            assert_close(&[found.0, found.1.iter().sum()], &[loss, 0.0], 1e-6);
            assert_close(&found.1, gradient, 1e-6);
        };
        let p = [0.589_648, 0.264_946, 0.145_406];
        check(&[0.9, 0.1, -0.5], &[1, 0, 0], 1.0, &p, 0.528_229, &[-0.410_352, 0.264_946, 0.145_406]);
        let p = [0.468_311, 0.468_311, 0.063_379];
        check(&[1.0, 1.0, -1.0], &[1, 1, 0], 1.0, &p, 0.065_476, &[-0.031_689, -0.031_689, 0.063_379]);
        check(&[0.0; 4], &[1, 0, 0, 0], 1.0, &[0.25; 4], 1.386_294, &[-0.75, 0.25, 0.25, 0.25]);
        let (p, gradient) =
            ([0.177_894, 0.590_63, 0.177_894, 0.053_581], [-0.644_211, 1.181_261, -0.644_211, 0.107_162]);
        check(&[0.2, 0.8, 0.2, -0.4], &[1, 0, 1, 0], 0.5, &p, 1.033_418, &gradient);
        // The target itself has no loss.
        check(&[1.0, 1.0, -1.0], &[1, 1, 0], 0.01, &[0.5, 0.5, 0.0], 0.0, &[0.0; 3]);
    }

    #[test]
    fn cosines_need_a_low_temperature() {
        let least = |temperature| listwise(&[1.0, -1.0, -1.0, -1.0], &[true, false, false, false], temperature).0;
        assert_close(&[least(1.0)], &[0.341], 5e-4);
        assert_close(&[least(0.1)], &[6e-9], 5e-10);
    }

    #[test]
    fn cosines_do_not_depend_on_lengths() {
        let rows = Matrix::new(3, &[1, 2, 2, 2, 0, 1, 14, 0, 7, 0, 0, 0]);
        assert_close(&cosines(&rows), &[0.596_285, 0.596_285, 0.0], 1e-6);
    }
}
