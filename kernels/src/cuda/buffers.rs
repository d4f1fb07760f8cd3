//! Buffers: matrices, vectors, packings and caches on the device.

use super::CudaBackend;
use super::check::{self, Shaped, ensure, length};
use super::memory::Buffer;
use crate::PackedLayout;
use crate::contract::{Buffers, Result, Room, check_packing};
use half::bf16;

/// A row-major matrix in the backend's storage type.
#[derive(Debug)]
pub struct Matrix {
    pub(super) rows: usize,
    pub(super) cols: usize,
    pub(super) buffer: Buffer,
}

impl Shaped for Matrix {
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
    pub(super) len: usize,
    pub(super) buffer: Buffer,
}

impl Vector {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The device address of an element.
    pub(super) fn at(&self, element: usize) -> u64 {
        self.buffer.ptr() + (element * size_of::<f32>()) as u64
    }
}

/// A vector of bf16.
#[derive(Debug)]
pub struct HalfVector {
    pub(super) len: usize,
    pub(super) buffer: Buffer,
}

/// A vector of i64.
#[derive(Debug)]
pub struct IntegerVector {
    pub(super) len: usize,
    pub(super) buffer: Buffer,
}

/// A vector of u32.
#[derive(Debug)]
pub struct IndexVector {
    pub(super) len: usize,
    pub(super) buffer: Buffer,
    /// The largest element, determined at upload, to check limits without reading the vector.
    largest: Option<u32>,
}

impl IndexVector {
    pub(super) fn new(b: &CudaBackend, values: &[u32]) -> Result<Self> {
        let buffer = b.upload(values, "indices")?;
        Ok(Self { len: values.len(), buffer, largest: values.iter().max().copied() })
    }

    /// Checks that all elements are below `limit`.
    pub(super) fn below(&self, operation: &'static str, name: &str, limit: usize) -> Result<()> {
        check::below(operation, name, self.largest.as_slice(), limit)
    }
}

/// A [`PackedLayout`] on the device. All arrays are u32.
#[derive(Debug)]
pub struct Packing {
    /// Number of rows.
    pub(super) tokens: usize,
    /// Number of sequences.
    pub(super) sequences: usize,
    /// The largest position plus one.
    pub(super) positions_end: usize,
    /// Row bounds of the sequences, `[sequences + 1]`.
    pub(super) bounds: Buffer,
    /// Position of each row within its sequence, `[tokens]`.
    pub(super) positions: Buffer,
    /// Sequence of each row, `[tokens]`.
    pub(super) sequence: Buffer,
    /// Low halves of the sequences' sample numbers, `[sequences]`, for dropout masks.
    pub(super) samples: Buffer,
}

impl Packing {
    pub(super) fn new(b: &CudaBackend, layout: &PackedLayout) -> Result<Self> {
        check_packing(layout, false)?;
        let (mut positions, mut sequence) = (Vec::new(), Vec::new());
        for (number, ends) in layout.bounds().windows(2).enumerate() {
            let length = (ends[1] - ends[0]) as usize;
            positions.extend((layout.first_positions()[number]..).take(length));
            sequence.extend(std::iter::repeat_n(number as u32, length));
        }
        let samples: Vec<u32> = layout.samples().iter().map(|&sample| sample as u32).collect();
        Ok(Self {
            tokens: layout.tokens(),
            sequences: samples.len(),
            positions_end: positions.iter().max().map_or(0, |&position| position as usize + 1),
            bounds: b.upload(layout.bounds(), "row bounds")?,
            positions: b.upload(&positions, "positions")?,
            sequence: b.upload(&sequence, "sequence numbers")?,
            samples: b.upload(&samples, "sample numbers")?,
        })
    }

    pub(super) fn tokens(&self) -> usize {
        self.tokens
    }
}

/// Keys and values of one layer and one sequence, each `[capacity, kv_heads * head_dim]` in the backend's storage type.
#[derive(Debug)]
pub struct Cache {
    pub(super) keys: Buffer,
    pub(super) values: Buffer,
    /// Number of tokens in the cache.
    pub(super) len: usize,
    pub(super) capacity: usize,
    pub(super) cols: usize,
}

impl Cache {
    pub(super) fn room(&self) -> Room {
        Room { rows: self.capacity - self.len, cols: self.cols }
    }
}

impl Buffers for CudaBackend {
    type Activations = Matrix;
    type Reals = Vector;
    type Integers = IntegerVector;
    type Halves = HalfVector;
    type Indices = IndexVector;
    type Packing = Packing;

    fn activations(&self, rows: usize, cols: usize) -> Result<Matrix> {
        ensure(rows > 0 && cols > 0, "activations", || format!("a matrix of [{rows}, {cols}]"))?;
        Ok(Matrix { rows, cols, buffer: self.scratch(rows * cols * self.storage().bytes(), "activations")? })
    }

    fn upload_activations(&self, values: &[f32], rows: usize, cols: usize) -> Result<Matrix> {
        length("upload_activations", "values", values.len(), rows * cols)?;
        ensure(rows > 0 && cols > 0, "upload_activations", || format!("a matrix of [{rows}, {cols}]"))?;
        Ok(Matrix { rows, cols, buffer: self.upload_stored(values, self.storage(), "activations")? })
    }

    fn read_activations(&self, matrix: &Matrix) -> Result<Vec<f32>> {
        let mut values = vec![0.0; matrix.rows * matrix.cols];
        self.download_stored(&matrix.buffer, &mut values)?;
        Ok(values)
    }

    fn reals(&self, len: usize) -> Result<Vector> {
        Ok(Vector { len, buffer: self.zeros(len * size_of::<f32>(), "a vector")? })
    }

    fn upload_reals(&self, values: &[f32]) -> Result<Vector> {
        Ok(Vector { len: values.len(), buffer: self.upload(values, "a vector")? })
    }

    fn clear_reals(&self, vector: &mut Vector) -> Result<()> {
        self.device().zero(vector.buffer.ptr(), vector.buffer.bytes())
    }

    fn write_reals(&self, vector: &mut Vector, values: &[f32]) -> Result<()> {
        length("write_reals", "values", values.len(), vector.len)?;
        self.overwrite(&vector.buffer, values)
    }

    fn read_reals(&self, vector: &Vector) -> Result<Vec<f32>> {
        let mut values = vec![0.0; vector.len];
        self.download(&vector.buffer, &mut values)?;
        Ok(values)
    }

    fn integers(&self, len: usize) -> Result<IntegerVector> {
        Ok(IntegerVector { len, buffer: self.zeros(len * size_of::<i64>(), "integers")? })
    }

    fn clear_integers(&self, vector: &mut IntegerVector) -> Result<()> {
        self.device().zero(vector.buffer.ptr(), vector.buffer.bytes())
    }

    fn write_integers(&self, vector: &mut IntegerVector, values: &[i64]) -> Result<()> {
        length("write_integers", "values", values.len(), vector.len)?;
        self.overwrite(&vector.buffer, values)
    }

    fn integers_len(&self, vector: &IntegerVector) -> usize {
        vector.len
    }

    fn read_integers(&self, vector: &IntegerVector, values: &mut [i64]) -> Result<()> {
        length("read_integers", "values", values.len(), vector.len)?;
        self.download(&vector.buffer, values)
    }

    fn halves(&self, len: usize) -> Result<HalfVector> {
        Ok(HalfVector { len, buffer: self.zeros(len * size_of::<bf16>(), "halves")? })
    }

    fn write_halves(&self, vector: &mut HalfVector, values: &[f32]) -> Result<()> {
        length("write_halves", "values", values.len(), vector.len)?;
        self.overwrite_halves(&vector.buffer, values)
    }

    fn read_halves(&self, vector: &HalfVector) -> Result<Vec<f32>> {
        let mut values = vec![0.0; vector.len];
        self.download_halves(&vector.buffer, &mut values)?;
        Ok(values)
    }

    fn upload_indices(&self, values: &[u32]) -> Result<IndexVector> {
        IndexVector::new(self, values)
    }

    fn upload_packing(&self, layout: &PackedLayout) -> Result<Packing> {
        Packing::new(self, layout)
    }
}
