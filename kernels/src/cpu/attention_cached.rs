//! Attention of new tokens to all earlier ones, for decoding.

use super::CpuBackend;
use super::attention::{Context, Tile, attend, query_block};
use super::buffers::Matrix;
use super::memory::Block;
use super::product::Parallelism;
use super::view::{View, ViewMut};
use crate::contract::{
    AttentionShape, Decoding, Result, Room, check_append_to_cache, check_attention_cached, check_attention_shape,
};

/// Keys and values of one sequence in one layer.
#[derive(Debug)]
pub struct Cache {
    keys: Block,
    values: Block,
    len: usize,
    capacity: usize,
    cols: usize,
}

impl Cache {
    fn append(&mut self, k: View<'_>, v: View<'_>) {
        let start = self.len * self.cols;
        let place = start..start + k.len();
        self.len += k.len() / self.cols;
        k.copy_to(&mut self.keys.as_mut_slice()[place.clone()]);
        v.copy_to(&mut self.values.as_mut_slice()[place]);
    }

    fn room(&self) -> Room {
        Room { rows: self.capacity - self.len, cols: self.cols }
    }

    fn context(&self) -> Context<'_> {
        let filled = ..self.len * self.cols;
        Context::new(&self.keys.as_slice()[filled], &self.values.as_slice()[filled])
    }
}

impl Decoding for CpuBackend {
    type KvCache = Cache;

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<Cache> {
        check_attention_shape("kv_cache", shape)?;
        let cols = shape.kv_heads * shape.head_dim;
        let keys = self.memory.take(capacity * cols, "a key cache")?;
        let values = self.memory.take(capacity * cols, "a value cache")?;
        Ok(Cache { keys, values, len: 0, capacity, cols })
    }

    fn append_to_cache(&self, k: &Matrix, v: &Matrix, cache: &mut Cache) -> Result<()> {
        check_append_to_cache(k, v, cache.room())?;
        cache.append(k.view(), v.view());
        Ok(())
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
        check_attention_cached(shape, [q, k, v, out], q.rows, [cache.room()].into_iter())?;
        let (q_cols, before) = (q.cols, cache.len);
        cache.append(k.view(), v.view());
        let context = cache.context();
        let block = query_block(shape);
        let items = q.view().chunks(block * q_cols).zip(out.view_mut().chunks(block * q_cols)).enumerate().collect();
        self.threads.try_for_each(items, |(index, (q, out)): (usize, (View<'_>, ViewMut<'_>))| {
            let tile = Tile { q, context, first: before + index * block, count: q.len() / q_cols };
            attend(self, Parallelism::OneThread, shape, &tile, out, None)
        })
    }

    /// One query of each sequence.
    fn attention_cached_each(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        caches: &mut [&mut Cache],
        shape: &AttentionShape,
        out: &mut Matrix,
    ) -> Result<()> {
        check_attention_cached(shape, [q, k, v, out], 1, caches.iter().map(|cache| cache.room()))?;
        let (q_cols, kv_cols) = (q.cols, k.cols);
        let new = k.view().chunks(kv_cols).zip(v.view().chunks(kv_cols));
        let queries = q.view().chunks(q_cols).zip(out.view_mut().chunks(q_cols));
        let items = queries.zip(new).zip(caches).collect();
        self.threads.try_for_each(items, |(((q, out), (k, v)), cache): (_, &mut &mut Cache)| {
            let first = cache.len;
            cache.append(k, v);
            let tile = Tile { q, context: cache.context(), first, count: 1 };
            attend(self, Parallelism::OneThread, shape, &tile, out, None)
        })
    }
}
