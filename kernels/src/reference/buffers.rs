//! Buffers of the backend: plain vectors with their shapes.

use super::backend::{narrow, widen};
use super::{ReferenceBackend, Rounding};
use crate::PackedLayout;
use crate::check::{Shaped, ensure, length};
use crate::contract::{Buffers, Result, check_packing};

/// A row-major f64 matrix.
#[derive(Clone, Debug)]
pub struct Matrix {
    pub(super) values: Vec<f64>,
    pub(super) rows: usize,
    pub(super) cols: usize,
}

impl Matrix {
    /// The whole matrix, row-major, in f64.
    #[must_use]
    pub fn values(&self) -> &[f64] {
        &self.values
    }
}

impl Shaped for Matrix {
    fn rows(&self) -> usize {
        self.rows
    }

    fn cols(&self) -> usize {
        self.cols
    }
}

/// A layout, and the position of every row.
#[derive(Clone, Debug)]
pub struct Packing {
    pub(super) layout: PackedLayout,
    pub(super) positions: Vec<u32>,
}

impl Packing {
    pub(super) fn new(layout: &PackedLayout) -> Result<Self> {
        check_packing(layout, false)?;
        Ok(Self { layout: layout.clone(), positions: layout.positions() })
    }

    pub(super) fn tokens(&self) -> usize {
        self.positions.len()
    }
}

impl Buffers for ReferenceBackend {
    type Activations = Matrix;
    type Reals = Vec<f64>;
    type Integers = Vec<i64>;
    type Halves = Vec<f64>;
    type Indices = Vec<u32>;
    type Packing = Packing;

    /// Filled with NaN, which reveals reads of elements that were never written.
    fn activations(&self, rows: usize, cols: usize) -> Result<Matrix> {
        ensure(rows > 0 && cols > 0, "activations", || format!("a matrix of [{rows}, {cols}]"))?;
        Ok(Matrix { values: vec![f64::NAN; rows * cols], rows, cols })
    }

    fn upload_activations(&self, values: &[f32], rows: usize, cols: usize) -> Result<Matrix> {
        length("upload_activations", "values", values.len(), rows * cols)?;
        ensure(rows > 0 && cols > 0, "upload_activations", || format!("a matrix of [{rows}, {cols}]"))?;
        Ok(Matrix { values: self.stored(widen(values)), rows, cols })
    }

    fn read_activations(&self, matrix: &Matrix) -> Result<Vec<f32>> {
        Ok(narrow(&matrix.values))
    }

    fn reals(&self, len: usize) -> Result<Vec<f64>> {
        Ok(vec![0.0; len])
    }

    fn upload_reals(&self, values: &[f32]) -> Result<Vec<f64>> {
        Ok(widen(values))
    }

    fn clear_reals(&self, vector: &mut Vec<f64>) -> Result<()> {
        vector.fill(0.0);
        Ok(())
    }

    fn write_reals(&self, vector: &mut Vec<f64>, values: &[f32]) -> Result<()> {
        length("write_reals", "values", values.len(), vector.len())?;
        *vector = widen(values);
        Ok(())
    }

    fn read_reals(&self, vector: &Vec<f64>) -> Result<Vec<f32>> {
        Ok(narrow(vector))
    }

    fn integers(&self, len: usize) -> Result<Vec<i64>> {
        Ok(vec![0; len])
    }

    fn clear_integers(&self, vector: &mut Vec<i64>) -> Result<()> {
        vector.fill(0);
        Ok(())
    }

    fn write_integers(&self, vector: &mut Vec<i64>, values: &[i64]) -> Result<()> {
        length("write_integers", "values", values.len(), vector.len())?;
        vector.copy_from_slice(values);
        Ok(())
    }

    fn integers_len(&self, vector: &Vec<i64>) -> usize {
        vector.len()
    }

    fn read_integers(&self, vector: &Vec<i64>, values: &mut [i64]) -> Result<()> {
        length("read_integers", "values", values.len(), vector.len())?;
        values.copy_from_slice(vector);
        Ok(())
    }

    fn halves(&self, len: usize) -> Result<Vec<f64>> {
        Ok(vec![0.0; len])
    }

    fn write_halves(&self, vector: &mut Vec<f64>, values: &[f32]) -> Result<()> {
        length("write_halves", "values", values.len(), vector.len())?;
        *vector = values.iter().map(|&value| Rounding::Bf16.round(value.into())).collect();
        Ok(())
    }

    fn read_halves(&self, vector: &Vec<f64>) -> Result<Vec<f32>> {
        Ok(narrow(vector))
    }

    fn upload_indices(&self, values: &[u32]) -> Result<Vec<u32>> {
        Ok(values.to_vec())
    }

    fn upload_packing(&self, layout: &PackedLayout) -> Result<Packing> {
        Packing::new(layout)
    }
}
