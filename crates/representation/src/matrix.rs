//! Dense matrices, row by row.

use multiversion::multiversion;
use std::ops::{Index, IndexMut};

/// A matrix. Indexing gives a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Matrix {
    height: usize,
    width: usize,
    values: Vec<f64>,
}

impl Matrix {
    /// A matrix with rows of this width. An incomplete last row is left out.
    #[must_use]
    pub fn new<T: Copy + Into<f64>>(width: usize, values: &[T]) -> Self {
        let height = values.len().checked_div(width).unwrap_or(0);
        Self { height, width, values: values[..height * width].iter().map(|&value| value.into()).collect() }
    }

    pub(crate) fn zeros(height: usize, width: usize) -> Self {
        Self { height, width, values: vec![0.0; height * width] }
    }

    pub(crate) fn from_fn(height: usize, width: usize, mut value: impl FnMut(usize, usize) -> f64) -> Self {
        Self { height, width, values: (0..height * width).map(|at| value(at / width, at % width)).collect() }
    }

    /// The number of rows.
    #[must_use]
    pub fn height(&self) -> usize {
        self.height
    }

    /// The number of columns.
    #[must_use]
    pub fn width(&self) -> usize {
        self.width
    }

    /// All elements.
    #[must_use]
    pub fn values(&self) -> &[f64] {
        &self.values
    }

    pub(crate) fn values_mut(&mut self) -> &mut [f64] {
        &mut self.values
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = &[f64]> {
        (0..self.height).map(|row| &self[row])
    }

    /// A matrix of the same shape, from row, column and value of each element.
    pub(crate) fn map(&self, value: impl Fn(usize, usize, f64) -> f64) -> Self {
        Self::from_fn(self.height, self.width, |row, column| value(row, column, self[row][column]))
    }

    pub(crate) fn columns(&self, first: usize, count: usize) -> Self {
        Self::from_fn(self.height, count, |row, column| self[row][first + column])
    }

    pub(crate) fn set_columns(&mut self, first: usize, part: &Self) {
        (0..self.height).for_each(|row| self[row][first..first + part.width].copy_from_slice(&part[row]));
    }

    pub(crate) fn transposed(&self) -> Self {
        Self::from_fn(self.width, self.height, |row, column| self[column][row])
    }

    pub(crate) fn plus(mut self, other: &Self) -> Self {
        add_scaled(&mut self.values, 1.0, &other.values);
        self
    }

    /// `self += left · right`.
    pub(crate) fn add_product(&mut self, left: &Self, right: &Self) {
        for (row, factors) in left.rows().enumerate() {
            factors.iter().zip(right.rows()).for_each(|(factor, from)| add_scaled(&mut self[row], *factor, from));
        }
    }

    /// `self · other`.
    pub(crate) fn times(&self, other: &Self) -> Self {
        let mut product = Self::zeros(self.height, other.width);
        product.add_product(self, other);
        product
    }

    /// `self · otherᵀ`.
    pub(crate) fn times_transposed(&self, other: &Self) -> Self {
        Self::from_fn(self.height, other.height, |row, column| dot(&self[row], &other[column]))
    }

    /// The mean of all rows.
    pub(crate) fn mean_row(&self) -> Self {
        Self::from_fn(1, self.height, |_, _| 1.0 / self.height as f64).times(self)
    }
}

impl Index<usize> for Matrix {
    type Output = [f64];

    fn index(&self, row: usize) -> &[f64] {
        &self.values[row * self.width..][..self.width]
    }
}

impl IndexMut<usize> for Matrix {
    fn index_mut(&mut self, row: usize) -> &mut [f64] {
        &mut self.values[row * self.width..][..self.width]
    }
}

/// The inner product of vectors of one length. The number of partial sums is fixed, so every processor gives the same bits.
#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn dot(one: &[f64], other: &[f64]) -> f64 {
    let ((one, one_rest), (other, other_rest)) = (one.as_chunks::<16>(), other.as_chunks::<16>());
    let mut sums = [0.0; 16];
    for (one, other) in one.iter().zip(other) {
        for ((sum, x), y) in sums.iter_mut().zip(one).zip(other) {
            *sum += x * y;
        }
    }
    sums.into_iter().chain(one_rest.iter().zip(other_rest).map(|(x, y)| x * y)).sum()
}

/// `to += factor · from`.
#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn add_scaled(to: &mut [f64], factor: f64, from: &[f64]) {
    for (to, from) in to.iter_mut().zip(from) {
        *to += factor * from;
    }
}
