//! Decoding.

use super::{AttentionShape, Buffers, Result, check_attention_shape};
use crate::check::{Shaped, ensure, shape};

/// Attention with a cache of keys and values, for decoding.
pub trait Decoding: Buffers {
    /// Keys and values of one layer and one sequence, for decoding.
    type KvCache: Send;

    /// An empty cache for up to `capacity` tokens of one sequence in one layer.
    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<Self::KvCache>;

    /// Appends the keys and values of new tokens to the cache.
    fn append_to_cache(&self, k: &Self::Activations, v: &Self::Activations, cache: &mut Self::KvCache) -> Result<()>;

    /// Appends the keys and values of the new tokens to the cache, then computes attention from each new token to all tokens up to itself.
    fn attention_cached(
        &self,
        q: &Self::Activations,
        k: &Self::Activations,
        v: &Self::Activations,
        cache: &mut Self::KvCache,
        shape: &AttentionShape,
        out: &mut Self::Activations,
    ) -> Result<()>;

    /// The same for one new token of each of several sequences: row `i` of the matrices belongs to `caches[i]`.
    fn attention_cached_each(
        &self,
        q: &Self::Activations,
        k: &Self::Activations,
        v: &Self::Activations,
        caches: &mut [&mut Self::KvCache],
        shape: &AttentionShape,
        out: &mut Self::Activations,
    ) -> Result<()>;
}

/// The space that is left in a cache of keys and values.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    pub(crate) rows: usize,
    pub(crate) cols: usize,
}

impl Room {
    fn holds(self, operation: &'static str, rows: usize, cols: usize) -> Result<()> {
        ensure(self.cols == cols, operation, || {
            format!("the cache holds rows of {}, the keys have {cols}", self.cols)
        })?;
        ensure(rows <= self.rows, operation, || {
            format!("{rows} more tokens exceed the cache's capacity: {} fit", self.rows)
        })
    }
}

/// Checks that keys and values fit into a cache.
pub(crate) fn check_append_to_cache<M: Shaped>(k: &M, v: &M, room: Room) -> Result<()> {
    shape("append_to_cache", "v", v, k.rows(), k.cols())?;
    room.holds("append_to_cache", k.rows(), k.cols())
}

/// Checks the operands of attention with caches, each of which gets `rows_each` rows.
pub(crate) fn check_attention_cached<M: Shaped>(
    attention: &AttentionShape,
    [q, k, v, out]: [&M; 4],
    rows_each: usize,
    mut caches: impl ExactSizeIterator<Item = Room>,
) -> Result<()> {
    const OPERATION: &str = "attention_cached";
    check_attention_shape(OPERATION, attention)?;
    let (q_cols, kv_cols) = (attention.heads * attention.head_dim, attention.kv_heads * attention.head_dim);
    let rows = rows_each * caches.len();
    for (name, matrix, cols) in [("q", q, q_cols), ("k", k, kv_cols), ("v", v, kv_cols), ("out", out, q_cols)] {
        shape(OPERATION, name, matrix, rows, cols)?;
    }
    caches.try_for_each(|room| room.holds(OPERATION, rows_each, kv_cols))
}
