//! The base model's weights on a device.

use super::{Buffers, Result};
use crate::FrozenWeight;
use crate::check::{ensure, length};
use crate::frozen_weight::Values;

/// Puts frozen weights on a device.
pub trait FrozenWeights: Buffers {
    /// A frozen linear layer `y = x Wᵀ + bias`, `W: [out, in]`, in the device's own format.
    type Linear: Send + Sync;
    /// A frozen embedding table `[vocab, H]`.
    type Embedding: Send + Sync;
    /// cos and sin of every rotary angle, `[positions, head_dim / 2]`.
    type Rotary: Send + Sync;

    /// Creates a frozen layer from a weight `[out, inp]` and an optional bias `[out]`.
    fn pack_linear(
        &self,
        weight: impl Into<FrozenWeight>,
        out: usize,
        inp: usize,
        bias: Option<&[f32]>,
    ) -> Result<Self::Linear>;
    /// Creates an embedding table from `[vocab, hidden]`.
    fn pack_embedding(&self, table: impl Into<FrozenWeight>, vocab: usize, hidden: usize) -> Result<Self::Embedding>;
    /// Creates the output head of a model with tied embeddings. It shares the table's memory if the device supports that.
    fn tied_head(&self, table: &Self::Embedding) -> Result<Self::Linear>;
    /// Uploads rotary tables `[positions, half]`, `half = head_dim / 2`.
    fn upload_rotary(&self, cos: &[f32], sin: &[f32], half: usize) -> Result<Self::Rotary>;
}

/// Checks that a frozen weight has this shape.
pub(crate) fn check_weight(operation: &'static str, weight: &FrozenWeight, rows: usize, cols: usize) -> Result<()> {
    ensure(rows > 0 && cols > 0, operation, || format!("the weight is [{rows}, {cols}]"))?;
    length(operation, "the weight", weight.len(), rows * cols)?;
    match weight.values() {
        Values::Encoded(encoded) => ensure(encoded.shape() == [rows, cols], operation, || {
            format!("the weight is {:?}, expected [{rows}, {cols}]", encoded.shape())
        }),
        Values::F32(_) | Values::Bf16(_) => Ok(()),
    }
}
