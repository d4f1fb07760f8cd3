//! What the CPU backend's operations read and write.

use super::CpuBackend;
use super::check::{ensure, length};
use super::memory::{Block, Memory};
use super::product::{Factor, Output};
use super::view::{View, ViewMut, round};
use crate::contract::{Buffers, Result, check_packing};
use crate::{PackedLayout, Storage};
use half::bf16;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// A row-major matrix of f32 or bf16.
#[derive(Debug)]
pub struct Matrix {
    block: Block,
    storage: Storage,
    pub(crate) rows: usize,
    pub(crate) cols: usize,
}

impl Matrix {
    /// With unspecified content.
    pub(crate) fn new(memory: &Arc<Memory>, rows: usize, cols: usize, storage: Storage) -> Result<Self> {
        let len = (rows * cols * storage.bytes()).div_ceil(size_of::<f32>());
        Ok(Self { block: memory.take(len, "activations")?, storage, rows, cols })
    }

    /// All elements, in row-major order.
    pub(crate) fn view(&self) -> View<'_> {
        let len = self.rows * self.cols;
        match self.storage {
            Storage::F32 => View::F32(&self.block.as_slice()[..len]),
            Storage::Bf16 => View::Bf16(&self.block.as_halves()[..len]),
        }
    }

    /// All elements, mutable.
    pub(crate) fn view_mut(&mut self) -> ViewMut<'_> {
        let len = self.rows * self.cols;
        match self.storage {
            Storage::F32 => ViewMut::F32(&mut self.block.as_mut_slice()[..len]),
            Storage::Bf16 => ViewMut::Bf16(&mut self.block.as_mut_halves()[..len]),
        }
    }

    /// The matrix, as a factor of a product.
    pub(crate) fn factor(&self) -> Factor<'_> {
        self.view().factor(self.cols)
    }

    /// The matrix, as the output of a product.
    pub(crate) fn output(&mut self) -> Output<'_> {
        let cols = self.cols;
        self.view_mut().output(cols)
    }
}

impl super::check::Shaped for Matrix {
    fn rows(&self) -> usize {
        self.rows
    }

    fn cols(&self) -> usize {
        self.cols
    }
}

/// A vector of f32.
#[derive(Debug)]
pub struct Vector {
    pub(crate) block: Block,
}

impl Vector {
    pub(crate) fn data(&self) -> &[f32] {
        self.block.as_slice()
    }

    pub(crate) fn data_mut(&mut self) -> &mut [f32] {
        self.block.as_mut_slice()
    }

    pub(crate) fn len(&self) -> usize {
        self.block.len()
    }
}

/// A vector of bf16.
#[derive(Clone, Debug)]
pub struct HalfVector {
    pub(crate) values: Vec<bf16>,
}

/// A vector of i64.
#[derive(Debug)]
pub struct IntegerVector {
    pub(crate) values: Vec<i64>,
}

/// A vector of u32.
#[derive(Debug)]
pub struct IndexVector {
    pub(crate) values: Vec<u32>,
}

/// The rows of each sequence, and the sample and position of each row.
#[derive(Debug)]
pub struct PackingTable {
    /// Row bounds of the sequences.
    pub(crate) bounds: Vec<usize>,
    /// Position of each row within its sequence.
    pub(crate) positions: Vec<u32>,
    /// Sample of each row.
    pub(crate) samples: Vec<u64>,
    /// Length of the prefix that all sequences share, which is stored as the first sequence; 0 without one.
    pub(crate) shared: usize,
}

impl PackingTable {
    pub(crate) fn new(layout: &PackedLayout) -> Result<Self> {
        check_packing(layout, true)?;
        let bounds: Vec<usize> = layout.bounds().iter().map(|&bound| bound as usize).collect();
        let sequences = bounds.len() - 1;
        let shared = layout.shared() as usize;
        let mut table = Self { bounds, positions: Vec::new(), samples: Vec::new(), shared };
        for sequence in 0..sequences {
            let (start, end) = (table.bounds[sequence], table.bounds[sequence + 1]);
            let first = layout.first_positions()[sequence];
            table.positions.extend((first..).take(end - start));
            table.samples.extend(std::iter::repeat_n(layout.samples()[sequence], end - start));
        }
        Ok(table)
    }

    pub(crate) fn tokens(&self) -> usize {
        self.positions.len()
    }

    /// The rows of each sequence, and the length of the shared prefix before them.
    pub(crate) fn sequences(&self) -> impl Iterator<Item = (Range<usize>, usize)> {
        let ranges = self.bounds.windows(2).map(|bounds| bounds[0]..bounds[1]);
        ranges.map(|rows| (rows.clone(), if rows.start > 0 { self.shared } else { 0 }))
    }
}

impl Buffers for CpuBackend {
    type Activations = Matrix;
    type Reals = Vector;
    type Integers = IntegerVector;
    type Halves = HalfVector;
    type Indices = IndexVector;
    type Packing = PackingTable;

    fn activations(&self, rows: usize, cols: usize) -> Result<Matrix> {
        ensure(rows > 0 && cols > 0, "activations", || format!("a matrix of [{rows}, {cols}]"))?;
        Matrix::new(&self.memory, rows, cols, self.storage)
    }

    fn upload_activations(&self, values: &[f32], rows: usize, cols: usize) -> Result<Matrix> {
        length("upload_activations", "values", values.len(), rows * cols)?;
        let mut matrix = self.activations(rows, cols)?;
        matrix.view_mut().set(&mut vec![0.0; values.len()], |out| out.copy_from_slice(values));
        Ok(matrix)
    }

    fn read_activations(&self, matrix: &Matrix) -> Result<Vec<f32>> {
        let mut values = vec![0.0; matrix.rows * matrix.cols];
        matrix.view().copy_to(&mut values);
        Ok(values)
    }

    fn reals(&self, len: usize) -> Result<Vector> {
        Ok(Vector { block: self.memory.take_zeros(len, "a vector")? })
    }

    fn upload_reals(&self, values: &[f32]) -> Result<Vector> {
        let mut vector = Vector { block: self.memory.take(values.len(), "a vector")? };
        vector.data_mut().copy_from_slice(values);
        Ok(vector)
    }

    fn clear_reals(&self, vector: &mut Vector) -> Result<()> {
        vector.data_mut().fill(0.0);
        Ok(())
    }

    fn write_reals(&self, vector: &mut Vector, values: &[f32]) -> Result<()> {
        length("write_reals", "values", values.len(), vector.len())?;
        vector.data_mut().copy_from_slice(values);
        Ok(())
    }

    fn read_reals(&self, vector: &Vector) -> Result<Vec<f32>> {
        Ok(vector.data().to_vec())
    }

    fn view_reals<'a>(&self, vector: &'a Vector) -> Result<Cow<'a, [f32]>> {
        Ok(Cow::Borrowed(vector.data()))
    }

    fn integers(&self, len: usize) -> Result<IntegerVector> {
        Ok(IntegerVector { values: vec![0; len] })
    }

    fn clear_integers(&self, vector: &mut IntegerVector) -> Result<()> {
        vector.values.fill(0);
        Ok(())
    }

    fn write_integers(&self, vector: &mut IntegerVector, values: &[i64]) -> Result<()> {
        length("write_integers", "values", values.len(), vector.values.len())?;
        vector.values.copy_from_slice(values);
        Ok(())
    }

    fn integers_len(&self, vector: &IntegerVector) -> usize {
        vector.values.len()
    }

    fn read_integers(&self, vector: &IntegerVector, values: &mut [i64]) -> Result<()> {
        length("read_integers", "values", values.len(), vector.values.len())?;
        values.copy_from_slice(&vector.values);
        Ok(())
    }

    fn halves(&self, len: usize) -> Result<HalfVector> {
        Ok(HalfVector { values: vec![bf16::ZERO; len] })
    }

    fn write_halves(&self, vector: &mut HalfVector, values: &[f32]) -> Result<()> {
        length("write_halves", "values", values.len(), vector.values.len())?;
        round(values, &mut vector.values);
        Ok(())
    }

    fn read_halves(&self, vector: &HalfVector) -> Result<Vec<f32>> {
        Ok(vector.values.iter().map(|value| value.to_f32()).collect())
    }

    fn upload_indices(&self, values: &[u32]) -> Result<IndexVector> {
        Ok(IndexVector { values: values.to_vec() })
    }

    fn upload_packing(&self, layout: &PackedLayout) -> Result<PackingTable> {
        PackingTable::new(layout)
    }
}
