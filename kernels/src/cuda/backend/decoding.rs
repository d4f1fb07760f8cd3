//! [`Decoding`] of the CUDA backend.

use crate::contract::{AttentionShape, Decoding, Result};
use crate::cuda::buffers::{Cache, Matrix};
use crate::cuda::{CudaBackend, attention};

impl Decoding for CudaBackend {
    type KvCache = Cache;

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<Cache> {
        Cache::new(self, capacity, shape)
    }

    fn append_to_cache(&self, k: &Matrix, v: &Matrix, cache: &mut Cache) -> Result<()> {
        attention::append(self, k, v, cache)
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
