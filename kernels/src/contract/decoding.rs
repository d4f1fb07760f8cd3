//! Decoding.

use super::{AttentionShape, Layers, Result};

/// Attention with a cache of keys and values, for decoding.
pub trait Decoding: Layers {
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
