//! Size, rank and direction of an update `ΔW` beside the weight `W` that it is added to.

use crate::Matrix;
use crate::eigen::eigen;
use crate::gram::Gram;
use crate::matrix::dot;
use serde::Serialize;

/// Rows of the weight that are in memory at once.
const ROWS_AT_ONCE: usize = 128;
/// Squared singular values below this part of the largest are rounding errors.
const NEGLIGIBLE: f64 = 1e-12;
/// The part of the squared norm that the effective rank holds.
const ENERGY: f64 = 0.9;

/// The update of one linear layer. Norms are Frobenius norms.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Geometry {
    /// `‖ΔW‖ / ‖W‖`; `None` if the weight is zero.
    pub size: Option<f64>,
    /// Those of `ΔW` that are not zero, largest first.
    pub singular_values: Vec<f64>,
    /// The fewest directions that hold 90 % of `‖ΔW‖²`.
    pub effective_rank: usize,
    /// Between `ΔW` and `W`; `None` if one is zero.
    pub cosine: Option<f64>,
    /// `None` if the update is zero, or if `W` has no more outputs than inputs: at full rank it has no left null space then.
    pub null_space: Option<NullSpace>,
}

/// How much of an update lies in the left null space of the weight: the outputs that the weight cannot produce.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NullSpace {
    /// `‖P u‖` for each left singular vector `u` of the update.
    pub projections: Vec<f64>,
    /// `‖P ΔW‖ / ‖ΔW‖`.
    pub projection: f64,
    /// The root mean square of `‖P u‖` for random directions: `√(1 − rank / outputs)`. Only a difference from it means something.
    pub chance: f64,
}

impl Geometry {
    /// Measures `ΔW = scaling · b · a`. `weight` writes a row of `W`.
    #[must_use]
    pub fn new(scaling: f64, a: &Matrix, b: &Matrix, weight: impl Fn(usize, &mut [f32])) -> Self {
        let (outputs, inputs) = (b.height(), a.width());
        let b = b.map(|_, _, value| scaling * value);
        let (squares, left) = left_singular(a, &b);
        let mut gram = (outputs > inputs && !squares.is_empty()).then(|| Gram::new(inputs));
        // ‖W‖² and Uᵀ·W.
        let (mut weight_energy, mut products) = (0.0, Matrix::zeros(squares.len(), inputs));
        for first in (0..outputs).step_by(ROWS_AT_ONCE) {
            let mut values = vec![0.0; ROWS_AT_ONCE.min(outputs - first) * inputs];
            (first..).zip(values.chunks_exact_mut(inputs)).for_each(|(row, out)| weight(row, out));
            let rows = Matrix::new(inputs, &values);
            weight_energy += dot(rows.values(), rows.values());
            products.add_product(&left.columns(first, rows.height()), &rows);
            if let Some(gram) = &mut gram {
                gram.add(&rows);
            }
        }
        let energy = squares.iter().fold(0.0, |sum, square| sum + square);
        let null_space = gram.map(Gram::column_space).map(|space| {
            let outside: Vec<f64> = products.rows().map(|row| (1.0 - space.squared_projection(row)).max(0.0)).collect();
            NullSpace {
                projections: outside.iter().map(|square| square.sqrt()).collect(),
                projection: (dot(&outside, &squares) / energy).sqrt(),
                chance: (1.0 - space.rank() as f64 / outputs as f64).sqrt(),
            }
        });
        // ⟨ΔW, W⟩ = ⟨Uᵀ·ΔW, Uᵀ·W⟩, because U spans the columns of ΔW.
        let inner = dot(left.times(&b).times(a).values(), products.values());
        let is_too_few = |count: &usize| squares[..*count].iter().sum::<f64>() < ENERGY * energy;
        Self {
            size: (weight_energy > 0.0).then(|| (energy / weight_energy).sqrt()),
            singular_values: squares.iter().map(|square| square.sqrt()).collect(),
            effective_rank: (0..squares.len()).take_while(is_too_few).count(),
            cosine: (energy * weight_energy > 0.0).then(|| inner / (energy * weight_energy).sqrt()),
            null_space,
        }
    }
}

/// The squared singular values of `b · a`, and a row with the left singular vector of each.
fn left_singular(a: &Matrix, b: &Matrix) -> (Vec<f64>, Matrix) {
    // With a·aᵀ = Q·Λ·Qᵀ, the thin matrix b·Q·√Λ has the same values and left vectors.
    let (values, vectors) = eigen(a.times_transposed(a));
    let thin = vectors.map(|row, _, value| value * values[row].max(0.0).sqrt()).times_transposed(b);
    let (mut squares, vectors) = eigen(thin.times_transposed(&thin));
    let least = NEGLIGIBLE * squares.first().unwrap_or(&0.0);
    squares.retain(|square| *square > least);
    let unit =
        Matrix::from_fn(squares.len(), vectors.width(), |row, column| vectors[row][column] / squares[row].sqrt());
    (squares, unit.times(&thin))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assert_close;
    use crate::random::Random;

    fn geometry(weight: &Matrix, a: &Matrix, b: &Matrix) -> Geometry {
        Geometry::new(1.0, a, b, |row, out| out.iter_mut().zip(&weight[row]).for_each(|(to, from)| *to = *from as f32))
    }

    #[test]
    fn an_example_with_known_numbers() {
        let (weight, update) = (Matrix::new(2, &[2, 0, 0, 1, 0, 0]), Matrix::new(2, &[0.0, 0.0, 0.0, 0.6, 0.8, 0.8]));
        let found = geometry(&weight, &Matrix::new(2, &[1, 0, 0, 1]), &update);
        assert_close(&found.singular_values, &[1.218_536, 0.393_915], 1e-6);
        let null = found.null_space.unwrap();
        assert_close(&null.projections, &[0.919_757, 0.392_488], 1e-6);
        assert_close(&[null.chance, null.projection], &[0.577_35, (1.28_f64 / 1.64).sqrt()], 1e-6);
        assert_close(&[found.size.unwrap(), found.cosine.unwrap()], &[0.328_f64.sqrt(), 0.6 / 8.2_f64.sqrt()], 1e-12);
        // 1.218536² is 90.5 % of 1.64.
        assert_eq!(found.effective_rank, 1);
    }

    #[test]
    fn a_random_update_lies_mostly_in_the_null_space_but_not_above_chance() {
        let mut random = Random::new(1);
        let mut draw = |height, width| Matrix::from_fn(height, width, |_, _| random.within(1.0));
        let (weight, a) = (draw(300, 75), draw(16, 75));
        let null = geometry(&weight, &a, &draw(300, 16)).null_space.unwrap();
        assert_close(&[null.chance], &[0.866], 1e-4);
        assert_close(&[null.projection], &[null.chance], 0.02);
        let inside = geometry(&weight, &a, &weight.times(&draw(75, 16))).null_space.unwrap();
        assert_close(&[inside.projection, inside.chance], &[0.0, 0.866], 1e-4);
    }

    #[test]
    fn chance_follows_the_rank_of_the_weight() {
        let (weight, b) = (Matrix::new(2, &[1, 2, 1, 2, 0, 0, 0, 0]), Matrix::new(1, &[1, 0, 0, 0]));
        let null = geometry(&weight, &Matrix::new(2, &[1, 1]), &b).null_space.unwrap();
        assert_close(&[null.projection, null.chance], &[0.5_f64.sqrt(), 0.75_f64.sqrt()], 1e-12);
    }

    #[test]
    fn wide_weights_and_zero_updates_have_no_projection() {
        let row = Matrix::new(2, &[1, 2]);
        assert_eq!(geometry(&row, &row, &Matrix::new(1, &[1])).null_space, None);
        let zero = geometry(&Matrix::new(2, &[2, 0, 0, 1, 0, 0]), &row, &Matrix::zeros(3, 1));
        assert_eq!((zero.size, zero.effective_rank, zero.cosine, zero.null_space), (Some(0.0), 0, None, None));
    }
}
