//! Attention: packed, backward, and with a cache.

use super::ReferenceBackend;
use super::buffers::{Cache, Matrix, Packing};
use crate::check;
use crate::contract::{AttentionShape, Result};
use crate::reference::{self, AttentionGradients};

#[allow(clippy::too_many_arguments)]
pub(super) fn forward(
    b: &ReferenceBackend,
    q: &Matrix,
    k: &Matrix,
    v: &Matrix,
    packing: &Packing,
    shape: &AttentionShape,
    out: &mut Matrix,
    log_sum_exp: &mut Vec<f64>,
) -> Result<()> {
    let (queries, keys) = ([("q", q), ("out", &*out)], [("k", k), ("v", v)]);
    check::attention("attention", shape, packing.tokens(), &queries, &keys, log_sum_exp.len())?;
    let (values, saved) = reference::attention(&q.values, &k.values, &v.values, packing.layout.bounds(), shape);
    out.values = b.stored(values);
    *log_sum_exp = saved;
    Ok(())
}

/// Recomputes the probabilities, without `out` and `log_sum_exp`.
#[allow(clippy::too_many_arguments)]
pub(super) fn backward(
    b: &ReferenceBackend,
    d_out: &Matrix,
    q: &Matrix,
    k: &Matrix,
    v: &Matrix,
    out: &Matrix,
    log_sum_exp: &[f64],
    packing: &Packing,
    shape: &AttentionShape,
    [d_q, d_k, d_v]: [&mut Matrix; 3],
) -> Result<()> {
    let queries = [("d_out", d_out), ("q", q), ("out", out), ("d_q", &*d_q)];
    let keys = [("k", k), ("v", v), ("d_k", &*d_k), ("d_v", &*d_v)];
    check::attention("attention_backward", shape, packing.tokens(), &queries, &keys, log_sum_exp.len())?;
    let bounds = packing.layout.bounds();
    let gradients = reference::attention_backward(&d_out.values, &q.values, &k.values, &v.values, bounds, shape);
    let AttentionGradients { d_q: of_q, d_k: of_k, d_v: of_v } = gradients;
    for (matrix, gradient) in [(d_q, of_q), (d_k, of_k), (d_v, of_v)] {
        matrix.values = b.stored(gradient);
    }
    Ok(())
}

/// Computes attention over the whole sequence and returns its last rows. The queries of earlier rows are zero.
pub(super) fn append(k: &Matrix, v: &Matrix, cache: &mut Cache) -> Result<()> {
    check::append_to_cache(k, v, cache.room())?;
    cache.keys.extend_from_slice(&k.values);
    cache.values.extend_from_slice(&v.values);
    Ok(())
}

/// Each cache gets `rows` consecutive rows.
pub(super) fn cached(
    b: &ReferenceBackend,
    [q, k, v]: [&Matrix; 3],
    rows: usize,
    caches: &mut [&mut Cache],
    shape: &AttentionShape,
    out: &mut Matrix,
) -> Result<()> {
    check::attention_cached(shape, [q, k, v, out], rows, caches.iter().map(|cache| cache.room()))?;
    let mut attended = Vec::with_capacity(q.values.len());
    for (index, cache) in caches.iter_mut().enumerate() {
        let part = |cols: usize| index * rows * cols..(index + 1) * rows * cols;
        let before = cache.len();
        cache.keys.extend_from_slice(&k.values[part(k.cols)]);
        cache.values.extend_from_slice(&v.values[part(v.cols)]);
        let mut queries = vec![0.0; before * q.cols];
        queries.extend_from_slice(&q.values[part(q.cols)]);
        let bounds = [0, (before + rows) as u32];
        let (values, _) = reference::attention(&queries, &cache.keys, &cache.values, &bounds, shape);
        attended.extend_from_slice(&values[before * q.cols..]);
    }
    out.values = b.stored(attended);
    Ok(())
}
