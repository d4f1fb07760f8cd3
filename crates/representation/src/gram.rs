//! Projects onto the column space of a large matrix `W` through `WᵀW`, so that `W` is never in memory as a whole.

use crate::Matrix;
use crate::matrix::dot;
use multiversion::multiversion;

/// Columns that are multiplied together.
const PANEL: usize = 8;
/// A column adds no direction if less than this part of its squared length lies outside of the columns before it.
const DEPENDENT: f64 = 1e-10;

/// The lower triangle of `WᵀW`, padded to whole panels.
pub(crate) struct Gram(Matrix);

impl Gram {
    pub(crate) fn new(columns: usize) -> Self {
        let size = columns.next_multiple_of(PANEL);
        Self(Matrix::zeros(size, size))
    }

    /// Adds some rows of `W`.
    pub(crate) fn add(&mut self, rows: &Matrix) {
        let panel = |first: usize| -> Vec<[f64; PANEL]> {
            rows.rows().map(|row| std::array::from_fn(|at| row.get(first + at).copied().unwrap_or(0.0))).collect()
        };
        let panels: Vec<_> = (0..rows.width()).step_by(PANEL).map(panel).collect();
        for (i, left) in panels.iter().enumerate() {
            for (j, right) in panels[..=i].iter().enumerate() {
                for (row, sums) in (i * PANEL..).zip(tile(left, right)) {
                    self.0[row][j * PANEL..].iter_mut().zip(sums).for_each(|(total, sum)| *total += sum);
                }
            }
        }
    }

    /// Cholesky's factorization `WᵀW = L·Lᵀ`. Dependent columns get a diagonal of zero.
    pub(crate) fn column_space(self) -> ColumnSpace {
        let mut space = ColumnSpace(self.0);
        for row in 0..space.0.height() {
            let solved = space.solve(&space.0[row][..row]);
            let square = space.0[row][row];
            let outside = square - dot(&solved, &solved);
            space.0[row][..row].copy_from_slice(&solved);
            space.0[row][row] = if outside > DEPENDENT * square { outside.sqrt() } else { 0.0 };
        }
        space
    }
}

/// `leftᵀ · right`, in halves whose sums fit the registers.
#[multiversion(targets("x86_64+avx2"))]
fn tile(left: &[[f64; PANEL]], right: &[[f64; PANEL]]) -> [[f64; PANEL]; PANEL] {
    const HALF: usize = PANEL / 2;
    let mut product = [[0.0; PANEL]; PANEL];
    for first in [0, HALF] {
        let mut sums = [[0.0; PANEL]; HALF];
        for (left, right) in left.iter().zip(right) {
            for (sums, x) in sums.iter_mut().zip(&left[first..first + HALF]) {
                for (sum, y) in sums.iter_mut().zip(right) {
                    *sum += x * y;
                }
            }
        }
        product[first..first + HALF].copy_from_slice(&sums);
    }
    product
}

/// The column space of `W`, as the factor `L`.
pub(crate) struct ColumnSpace(Matrix);

impl ColumnSpace {
    pub(crate) fn rank(&self) -> usize {
        (0..self.0.height()).filter(|&at| self.0[at][at] > 0.0).count()
    }

    /// The squared length of the projection of `u`, given `Wᵀu`.
    pub(crate) fn squared_projection(&self, products: &[f64]) -> f64 {
        let solved = self.solve(products);
        dot(&solved, &solved)
    }

    /// Forward substitution with the first rows of `L`.
    fn solve(&self, values: &[f64]) -> Vec<f64> {
        let mut solved = Vec::with_capacity(values.len());
        for (at, (value, row)) in values.iter().zip(self.0.rows()).enumerate() {
            solved.push(if row[at] > 0.0 { (value - dot(&row[..at], &solved)) / row[at] } else { 0.0 });
        }
        solved
    }
}
