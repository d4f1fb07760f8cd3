//! Attention with a cache, computed anew over the whole sequence.

use super::ReferenceBackend;
use super::attention::attention;
use super::buffers::Matrix;
use crate::contract::{
    AttentionShape, Decoding, Result, Room, check_append_to_cache, check_attention_cached, check_attention_shape,
};

/// Keys and values of one sequence in one layer.
#[derive(Clone, Debug)]
pub struct Cache {
    pub(super) keys: Vec<f64>,
    pub(super) values: Vec<f64>,
    pub(super) cols: usize,
    pub(super) capacity: usize,
}

impl Cache {
    /// Number of tokens in the cache.
    pub(super) fn len(&self) -> usize {
        self.keys.len() / self.cols
    }

    pub(super) fn room(&self) -> Room {
        Room { rows: self.capacity - self.len(), cols: self.cols }
    }
}

impl Decoding for ReferenceBackend {
    type KvCache = Cache;

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<Cache> {
        check_attention_shape("kv_cache", shape)?;
        Ok(Cache { keys: Vec::new(), values: Vec::new(), cols: shape.kv_heads * shape.head_dim, capacity })
    }

    fn append_to_cache(&self, k: &Matrix, v: &Matrix, cache: &mut Cache) -> Result<()> {
        check_append_to_cache(k, v, cache.room())?;
        cache.keys.extend_from_slice(&k.values);
        cache.values.extend_from_slice(&v.values);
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
        cached(self, [q, k, v], q.rows, &mut [cache], shape, out)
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
        cached(self, [q, k, v], 1, caches, shape, out)
    }
}

/// Each cache gets `rows` consecutive rows. Computes attention over the whole sequence, with zeros for earlier queries, and returns its last
/// rows.
fn cached(
    b: &ReferenceBackend,
    [q, k, v]: [&Matrix; 3],
    rows: usize,
    caches: &mut [&mut Cache],
    shape: &AttentionShape,
    out: &mut Matrix,
) -> Result<()> {
    check_attention_cached(shape, [q, k, v, out], rows, caches.iter().map(|cache| cache.room()))?;
    let mut attended = Vec::with_capacity(q.values.len());
    for (index, cache) in caches.iter_mut().enumerate() {
        let part = |cols: usize| index * rows * cols..(index + 1) * rows * cols;
        let before = cache.len();
        cache.keys.extend_from_slice(&k.values[part(k.cols)]);
        cache.values.extend_from_slice(&v.values[part(v.cols)]);
        let mut queries = vec![0.0; before * q.cols];
        queries.extend_from_slice(&q.values[part(q.cols)]);
        let bounds = [0, (before + rows) as u32];
        let (values, _) = attention(&queries, &cache.keys, &cache.values, &bounds, shape);
        attended.extend_from_slice(&values[before * q.cols..]);
    }
    out.values = b.stored(attended);
    Ok(())
}
