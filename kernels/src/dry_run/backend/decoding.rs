//! [`Decoding`] of the dry run.

use crate::contract::{AttentionShape, Decoding, Result};
use crate::dry_run::{DryRun, Held, Matrix};
use crate::footprint::Footprint;

impl<F: Footprint> Decoding for DryRun<F> {
    type KvCache = [Held; 2];

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<[Held; 2]> {
        let bytes = capacity * shape.kv_heads * shape.head_dim * self.footprint.storage();
        Ok([self.buffer(bytes, "a key cache")?, self.buffer(bytes, "a value cache")?])
    }

    fn append_to_cache(&self, _: &Matrix, _: &Matrix, _: &mut [Held; 2]) -> Result<()> {
        Ok(())
    }

    fn attention_cached(
        &self,
        q: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &mut [Held; 2],
        shape: &AttentionShape,
        _: &mut Matrix,
    ) -> Result<()> {
        self.scratch(&self.footprint.attention(q.rows, shape))
    }

    fn attention_cached_each(
        &self,
        q: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &mut [&mut [Held; 2]],
        shape: &AttentionShape,
        _: &mut Matrix,
    ) -> Result<()> {
        self.scratch(&self.footprint.attention(q.rows, shape))
    }
}
