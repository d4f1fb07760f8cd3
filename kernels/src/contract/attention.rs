//! Causal attention over packed sequences.

use super::{Buffers, Result};
use crate::check::{Shaped, ensure, length, shape};

/// Causal attention over packed sequences.
pub trait AttentionOps: Buffers {
    /// Causal attention within each packed sequence, with grouped key/value heads and an optional sliding window.
    /// `q, out: [T, heads * head_dim]`, `k, v: [T, kv_heads * head_dim]`; `log_sum_exp: [T * heads]` (row `t`, head `h` at
    /// `t * heads + h`) is saved for the backward pass. The score matrix of a long sequence is never materialized.
    #[allow(clippy::too_many_arguments)]
    fn attention(
        &self,
        q: &Self::Activations,
        k: &Self::Activations,
        v: &Self::Activations,
        packing: &Self::Packing,
        shape: &AttentionShape,
        out: &mut Self::Activations,
        log_sum_exp: &mut Self::Reals,
    ) -> Result<()>;
}

/// The backward pass of attention.
pub trait AttentionBackwardOps: Buffers {
    /// Gradients of [`AttentionOps::attention`] (the recomputing scheme of FlashAttention, 2205.14135).
    #[allow(clippy::too_many_arguments)]
    fn attention_backward(
        &self,
        d_out: &Self::Activations,
        q: &Self::Activations,
        k: &Self::Activations,
        v: &Self::Activations,
        out: &Self::Activations,
        log_sum_exp: &Self::Reals,
        packing: &Self::Packing,
        shape: &AttentionShape,
        d_q: &mut Self::Activations,
        d_k: &mut Self::Activations,
        d_v: &mut Self::Activations,
    ) -> Result<()>;
}

/// Shape of an attention layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AttentionShape {
    /// Query heads.
    pub heads: usize,
    /// Key/value heads; divides `heads`.
    pub kv_heads: usize,
    /// Number of channels per head.
    pub head_dim: usize,
    /// Scaling factor of the scores, usually `1 / sqrt(head_dim)`.
    pub scale: f32,
    /// A token attends to itself and the `window - 1` tokens before it; `None` for all tokens before it.
    pub window: Option<usize>,
}

/// The part of a [`Footprint`](crate::Footprint) for [`AttentionOps`].
pub trait AttentionScratch {
    /// Scratch memory of [`AttentionOps::attention`] for one sequence of `tokens` tokens. Several sequences with as many tokens never
    /// take more.
    fn attention(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize>;
}

/// The part of a [`Footprint`](crate::Footprint) for [`AttentionBackwardOps`].
pub trait AttentionBackwardScratch {
    /// Scratch memory of [`AttentionBackwardOps::attention_backward`], as [`AttentionScratch::attention`].
    fn attention_backward(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize>;

    /// Additional memory of [`AttentionBackwardOps::attention_backward`] if sequences share a prefix: the gradients of its keys and
    /// values, with `elements` elements in all. `None` if the backend does not support shared prefixes
    /// ([`crate::Backend::shares_prefixes`]).
    fn prefix_gradients(&self, _elements: usize) -> Option<usize> {
        None
    }
}

/// Checks that an attention shape is consistent.
pub(crate) fn check_attention_shape(operation: &'static str, shape: &AttentionShape) -> Result<()> {
    let sound = shape.kv_heads > 0
        && shape.heads > 0
        && shape.heads.is_multiple_of(shape.kv_heads)
        && shape.head_dim > 0
        && shape.window != Some(0);
    ensure(sound, operation, || format!("impossible attention shape {shape:?}"))
}

/// Checks the operands of packed attention: `queries` are `[rows, heads * head_dim]`, `keys` `[rows, kv_heads * head_dim]`, and `saved` is
/// the number of elements for log-sum-exp.
pub(crate) fn check_attention<M: Shaped>(
    operation: &'static str,
    attention: &AttentionShape,
    rows: usize,
    queries: &[(&str, &M)],
    keys: &[(&str, &M)],
    saved: usize,
) -> Result<()> {
    check_attention_shape(operation, attention)?;
    for (name, matrix) in queries {
        shape(operation, name, *matrix, rows, attention.heads * attention.head_dim)?;
    }
    for (name, matrix) in keys {
        shape(operation, name, *matrix, rows, attention.kv_heads * attention.head_dim)?;
    }
    length(operation, "log_sum_exp", saved, rows * attention.heads)
}
