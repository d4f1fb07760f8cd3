//! Buffers on a device.

use super::Result;
use crate::PackedLayout;
use crate::check::{ensure, length};
use std::borrow::Cow;

/// Allocates, writes and reads buffers, and defines their types.
pub trait Buffers: Send + Sync + Sized + 'static {
    /// A matrix of activations or of their gradients, `[rows, cols]`, in the backend's storage type (f32 or bf16).
    type Activations: Send + Sync;
    /// A vector of f32: parameters, gradients of parameters, optimizer moments, saved statistics.
    type Reals: Send + Sync;
    /// A vector of i64: fixed-point sums and flags.
    type Integers: Send + Sync;
    /// A vector of bf16: sums that are reduced in bf16.
    type Halves: Send + Sync;
    /// A vector of u32: token ids, targets, row numbers.
    type Indices: Send + Sync;
    /// A [`PackedLayout`] on the device.
    type Packing: Send + Sync;

    /// A matrix of unspecified content.
    fn activations(&self, rows: usize, cols: usize) -> Result<Self::Activations>;
    /// A matrix from row-major host values (rounded to the storage type).
    fn upload_activations(&self, values: &[f32], rows: usize, cols: usize) -> Result<Self::Activations>;
    /// The matrix as f32, row-major.
    fn read_activations(&self, matrix: &Self::Activations) -> Result<Vec<f32>>;

    /// A vector of zeros.
    fn reals(&self, len: usize) -> Result<Self::Reals>;
    /// A vector from host values.
    fn upload_reals(&self, values: &[f32]) -> Result<Self::Reals>;
    /// Sets every element to zero.
    fn clear_reals(&self, vector: &mut Self::Reals) -> Result<()>;
    /// Overwrites the whole vector from the host; `values` has its length.
    fn write_reals(&self, vector: &mut Self::Reals, values: &[f32]) -> Result<()>;
    /// The values of the vector.
    fn read_reals(&self, vector: &Self::Reals) -> Result<Vec<f32>>;
    /// The same, without a copy if the vector is in host memory.
    fn view_reals<'a>(&self, vector: &'a Self::Reals) -> Result<Cow<'a, [f32]>> {
        Ok(Cow::Owned(self.read_reals(vector)?))
    }

    /// A vector of zeros.
    fn integers(&self, len: usize) -> Result<Self::Integers>;
    /// Sets every element to zero.
    fn clear_integers(&self, vector: &mut Self::Integers) -> Result<()>;
    /// Overwrites the whole vector from the host.
    fn write_integers(&self, vector: &mut Self::Integers, values: &[i64]) -> Result<()>;
    /// Number of elements of a vector.
    fn integers_len(&self, vector: &Self::Integers) -> usize;
    /// Copies the whole vector into `values`, which has its length.
    fn read_integers(&self, vector: &Self::Integers, values: &mut [i64]) -> Result<()>;

    /// A vector of zeros.
    fn halves(&self, len: usize) -> Result<Self::Halves>;
    /// Overwrites the whole vector from the host, rounding to the nearest, ties to even; `values` has its length.
    fn write_halves(&self, vector: &mut Self::Halves, values: &[f32]) -> Result<()>;
    /// The values of the vector.
    fn read_halves(&self, vector: &Self::Halves) -> Result<Vec<f32>>;

    /// A vector from host values.
    fn upload_indices(&self, values: &[u32]) -> Result<Self::Indices>;
    /// Uploads the layout of packed sequences.
    fn upload_packing(&self, layout: &PackedLayout) -> Result<Self::Packing>;
}

/// Checks that a layout has a sample for each sequence, no empty sequence, and a shared prefix only if the backend supports it.
pub(crate) fn check_packing(layout: &PackedLayout, shares_prefixes: bool) -> Result<()> {
    let bounds = layout.bounds();
    ensure(shares_prefixes || layout.shared() == 0, "upload_packing", || {
        format!("the sequences share {} rows, which this backend cannot", layout.shared())
    })?;
    length("upload_packing", "samples", layout.samples().len(), bounds.len() - 1)?;
    for (sequence, ends) in bounds.windows(2).enumerate() {
        ensure(ends[0] < ends[1], "upload_packing", || format!("sequence {sequence} is empty"))?;
    }
    Ok(())
}
