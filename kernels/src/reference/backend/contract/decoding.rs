//! [`Decoding`] of the reference backend.

use crate::contract::{AttentionShape, Decoding, Result};
use crate::reference::backend::buffers::{Cache, Matrix};
use crate::reference::backend::{ReferenceBackend, attention};

impl Decoding for ReferenceBackend {
    type KvCache = Cache;

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<Cache> {
        Cache::new(capacity, shape)
    }

    fn append_to_cache(&self, k: &Matrix, v: &Matrix, cache: &mut Cache) -> Result<()> {
        attention::append(k, v, cache)
    }

    fn attention_cached(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        cache: &mut Cache,
        shape: &AttentionShape,
        out: &mut Matrix,
    ) -> Result<()> {
        attention::cached(self, [q, k, v], q.rows, &mut [cache], shape, out)
    }

    fn attention_cached_each(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        caches: &mut [&mut Cache],
        shape: &AttentionShape,
        out: &mut Matrix,
    ) -> Result<()> {
        attention::cached(self, [q, k, v], 1, caches, shape, out)
    }
}
