//! [`Decoding`] of the CPU backend.

use crate::contract::{AttentionShape, Decoding, Result};
use crate::cpu::buffers::Matrix;
use crate::cpu::{Cache, CpuBackend, attention_cached};

impl Decoding for CpuBackend {
    type KvCache = Cache;

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<Cache> {
        Cache::new(self, capacity, shape)
    }

    fn append_to_cache(&self, k: &Matrix, v: &Matrix, cache: &mut Cache) -> Result<()> {
        attention_cached::append(k, v, cache)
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
        attention_cached::forward(self, q, k, v, cache, shape, out)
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
        attention_cached::forward_each(self, q, k, v, caches, shape, out)
    }
}
