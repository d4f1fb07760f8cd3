//! Tokens on the device.

use crate::WorkerError;
use ballast_kernels::{Backend, PackedLayout};

/// The tokens of a micro-batch, as packed sequences.
pub struct Batch<B: Backend> {
    pub(super) ids: B::Indices,
    pub(super) all: RowSet<B>,
}

/// Rows of a batch whose hidden states are wanted.
pub struct Rows<B: Backend> {
    /// Indices of the rows.
    indices: B::Indices,
    /// Set of these rows.
    pub(super) wanted: RowSet<B>,
}

/// Rows that are processed together.
pub(super) struct RowSet<B: Backend> {
    pub(super) count: usize,
    pub(super) packing: B::Packing,
    /// 0, 1, 2, ...: gathering these rows copies a matrix.
    every: B::Indices,
}

impl<B: Backend> Batch<B> {
    /// Puts the tokens of all sequences of `layout` on the device.
    ///
    /// # Errors
    /// When the device is out of memory.
    pub fn new(backend: &B, ids: &[u32], layout: &PackedLayout) -> Result<Self, WorkerError> {
        Ok(Self { ids: backend.upload_indices(ids)?, all: RowSet::new(backend, layout)? })
    }

    /// The packing of all rows, for dropout and rotary positions.
    pub fn packing(&self) -> &B::Packing {
        &self.all.packing
    }
}

impl<B: Backend> Rows<B> {
    /// Distinct rows, ascending, of a batch with this layout.
    ///
    /// # Errors
    /// When the device is out of memory.
    pub fn new(backend: &B, rows: &[u32], layout: &PackedLayout) -> Result<Self, WorkerError> {
        Ok(Self { indices: backend.upload_indices(rows)?, wanted: RowSet::new(backend, &layout.some_rows(rows))? })
    }

    /// These rows of `x`, which has `width` columns.
    pub(super) fn gather(&self, backend: &B, x: &B::Activations, width: usize) -> Result<B::Activations, WorkerError> {
        let mut wanted = backend.activations(self.wanted.count, width)?;
        backend.gather_rows(x, &self.indices, &mut wanted)?;
        Ok(wanted)
    }

    /// The gradient of [`Rows::gather`] from `all` rows.
    pub(super) fn scatter(
        &self,
        backend: &B,
        d_wanted: &B::Activations,
        all: &RowSet<B>,
        width: usize,
    ) -> Result<B::Activations, WorkerError> {
        let mut d_x = backend.activations(all.count, width)?;
        backend.scatter_rows(d_wanted, &self.indices, &mut d_x)?;
        Ok(d_x)
    }
}

impl<B: Backend> RowSet<B> {
    fn new(backend: &B, layout: &PackedLayout) -> Result<Self, WorkerError> {
        let every: Vec<u32> = (0..layout.tokens() as u32).collect();
        let (packing, every) = (backend.upload_packing(layout)?, backend.upload_indices(&every)?);
        Ok(Self { count: layout.tokens(), packing, every })
    }

    /// A copy of `x`, which has these rows and `width` columns.
    pub(super) fn copy(&self, backend: &B, x: &B::Activations, width: usize) -> Result<B::Activations, WorkerError> {
        let mut copy = backend.activations(self.count, width)?;
        backend.gather_rows(x, &self.every, &mut copy)?;
        Ok(copy)
    }
}
