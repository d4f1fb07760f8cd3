//! Operations that copy, scale or add whole rows.

use super::{FrozenWeights, Result};

/// Operations that copy, scale or add whole rows.
pub trait RowOps: FrozenWeights {
    /// `out[t] = scale * table[ids[t]]`. `out: [T, H]`. No gradient: embeddings are frozen.
    fn embedding(
        &self,
        table: &Self::Embedding,
        ids: &Self::Indices,
        scale: f32,
        out: &mut Self::Activations,
    ) -> Result<()>;

    /// `x += y`.
    fn add(&self, x: &mut Self::Activations, y: &Self::Activations) -> Result<()>;

    /// `out[i] = x[rows[i]]`; rows are distinct.
    fn gather_rows(&self, x: &Self::Activations, rows: &Self::Indices, out: &mut Self::Activations) -> Result<()>;

    /// Gradient of [`RowOps::gather_rows`]: `d_x[rows[i]] = d_out[i]`, all other rows zero.
    fn scatter_rows(&self, d_out: &Self::Activations, rows: &Self::Indices, d_x: &mut Self::Activations) -> Result<()>;

    /// `x[i] *= factors[i]`, with a factor for each row.
    fn scale_rows(&self, x: &mut Self::Activations, factors: &[f32]) -> Result<()>;
}

/// The part of a [`Footprint`](crate::Footprint) for [`RowOps`].
pub trait RowScratch {
    /// Scratch memory of [`RowOps::scatter_rows`] to a matrix with so many rows.
    fn scatter_rows(&self, _rows: usize) -> Vec<usize> {
        Vec::new()
    }
}
