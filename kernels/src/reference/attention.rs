//! Causal attention over packed sequences, computed from whole rows of scores.

use super::ReferenceBackend;
use super::buffers::{Matrix, Packing};
use crate::contract::{AttentionBackwardOps, AttentionOps, AttentionShape, Result, check_attention};
use std::ops::Range;

/// Rows of the keys that row `t` attends to, in a sequence that begins at row `start`.
fn visible(shape: &AttentionShape, start: usize, t: usize) -> Range<usize> {
    let first = shape.window.map_or(start, |window| (t + 1).saturating_sub(window).max(start));
    first..t + 1
}

/// Elements of head `head` of row `t`.
fn place(t: usize, heads: usize, head: usize, d: usize) -> Range<usize> {
    let start = (t * heads + head) * d;
    start..start + d
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn add_scaled(target: &mut [f64], factor: f64, x: &[f64]) {
    target.iter_mut().zip(x).for_each(|(target, x)| *target += factor * x);
}

/// Probabilities of one query for its keys, and the log-sum-exp of its scores.
fn probabilities(shape: &AttentionShape, q: &[f64], k: &[f64], kv: usize, keys: Range<usize>) -> (Vec<f64>, f64) {
    let scale = f64::from(shape.scale);
    let scores: Vec<f64> = keys.map(|key| scale * dot(q, &k[place(key, shape.kv_heads, kv, shape.head_dim)])).collect();
    let max = scores.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let log_sum_exp = max + scores.iter().map(|score| (score - max).exp()).sum::<f64>().ln();
    (scores.iter().map(|score| (score - log_sum_exp).exp()).collect(), log_sum_exp)
}

/// Calls `f(row, head, key head, keys)` for every query.
fn for_each_query(shape: &AttentionShape, bounds: &[u32], mut f: impl FnMut(usize, usize, usize, Range<usize>)) {
    for sequence in bounds.windows(2) {
        for t in sequence[0] as usize..sequence[1] as usize {
            for head in 0..shape.heads {
                let kv = head / (shape.heads / shape.kv_heads);
                f(t, head, kv, visible(shape, sequence[0] as usize, t));
            }
        }
    }
}

/// `(out, log_sum_exp)` with `bounds` as in [`crate::PackedLayout::bounds`].
#[must_use]
pub fn attention(q: &[f64], k: &[f64], v: &[f64], bounds: &[u32], shape: &AttentionShape) -> (Vec<f64>, Vec<f64>) {
    let (heads, d) = (shape.heads, shape.head_dim);
    let mut out = vec![0.0; q.len()];
    let mut saved = vec![0.0; q.len() / d];
    for_each_query(shape, bounds, |t, head, kv, keys| {
        let here = place(t, heads, head, d);
        let (p, log_sum_exp) = probabilities(shape, &q[here.clone()], k, kv, keys.clone());
        saved[t * heads + head] = log_sum_exp;
        for (p, key) in p.iter().zip(keys) {
            add_scaled(&mut out[here.clone()], *p, &v[place(key, shape.kv_heads, kv, d)]);
        }
    });
    (out, saved)
}

/// Result of [`attention_backward`].
#[derive(Clone, Debug)]
pub struct AttentionGradients {
    /// Of the queries.
    pub d_q: Vec<f64>,
    /// Of the keys.
    pub d_k: Vec<f64>,
    /// Of the values.
    pub d_v: Vec<f64>,
}

/// Gradients of [`attention`].
#[must_use]
pub fn attention_backward(
    d_out: &[f64],
    q: &[f64],
    k: &[f64],
    v: &[f64],
    bounds: &[u32],
    shape: &AttentionShape,
) -> AttentionGradients {
    let (heads, kv_heads, d, scale) = (shape.heads, shape.kv_heads, shape.head_dim, f64::from(shape.scale));
    let mut g = AttentionGradients { d_q: vec![0.0; q.len()], d_k: vec![0.0; k.len()], d_v: vec![0.0; v.len()] };
    for_each_query(shape, bounds, |t, head, kv, keys| {
        let here = place(t, heads, head, d);
        let (p, _) = probabilities(shape, &q[here.clone()], k, kv, keys.clone());
        let d_p: Vec<f64> =
            keys.clone().map(|key| dot(&d_out[here.clone()], &v[place(key, kv_heads, kv, d)])).collect();
        let mean = dot(&p, &d_p);
        for ((p, d_p), key) in p.iter().zip(&d_p).zip(keys) {
            let there = place(key, kv_heads, kv, d);
            let d_score = scale * p * (d_p - mean);
            add_scaled(&mut g.d_q[here.clone()], d_score, &k[there.clone()]);
            add_scaled(&mut g.d_k[there.clone()], d_score, &q[here.clone()]);
            add_scaled(&mut g.d_v[there], *p, &d_out[here.clone()]);
        }
    });
    g
}

impl AttentionOps for ReferenceBackend {
    fn attention(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        packing: &Packing,
        shape: &AttentionShape,
        out: &mut Matrix,
        log_sum_exp: &mut Vec<f64>,
    ) -> Result<()> {
        let (queries, keys) = ([("q", q), ("out", &*out)], [("k", k), ("v", v)]);
        check_attention("attention", shape, packing.tokens(), &queries, &keys, log_sum_exp.len())?;
        let (values, saved) = attention(&q.values, &k.values, &v.values, packing.layout.bounds(), shape);
        out.values = self.stored(values);
        *log_sum_exp = saved;
        Ok(())
    }
}

impl AttentionBackwardOps for ReferenceBackend {
    /// Recomputes the probabilities, without `out` and `log_sum_exp`.
    fn attention_backward(
        &self,
        d_out: &Matrix,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        out: &Matrix,
        log_sum_exp: &Vec<f64>,
        packing: &Packing,
        shape: &AttentionShape,
        d_q: &mut Matrix,
        d_k: &mut Matrix,
        d_v: &mut Matrix,
    ) -> Result<()> {
        let queries = [("d_out", d_out), ("q", q), ("out", out), ("d_q", &*d_q)];
        let keys = [("k", k), ("v", v), ("d_k", &*d_k), ("d_v", &*d_v)];
        check_attention("attention_backward", shape, packing.tokens(), &queries, &keys, log_sum_exp.len())?;
        let bounds = packing.layout.bounds();
        let gradients = attention_backward(&d_out.values, &q.values, &k.values, &v.values, bounds, shape);
        let AttentionGradients { d_q: of_q, d_k: of_k, d_v: of_v } = gradients;
        for (matrix, gradient) in [(d_q, of_q), (d_k, of_k), (d_v, of_v)] {
            matrix.values = self.stored(gradient);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PackedLayout;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    #[allow(clippy::type_complexity)]
    fn packed_attention() {
        let mut source = Source::new(4);
        let cases: [(usize, usize, usize, &[u32], Option<usize>); 6] = [
            (1, 1, 2, &[1, 4], None),
            (3, 1, 4, &[2, 1, 5], None),
            (4, 2, 3, &[7], None),
            (9, 3, 2, &[3, 2], Some(2)),
            (2, 2, 5, &[6], Some(1)),
            (2, 1, 3, &[6, 4], Some(3)),
        ];
        for (heads, kv_heads, head_dim, lengths, window) in cases {
            let shape = AttentionShape { heads, kv_heads, head_dim, scale: 0.6, window };
            let layout = PackedLayout::new(lengths, &vec![0; lengths.len()]);
            let (bounds, rows) = (layout.bounds(), layout.tokens());
            let (q, d) = (source.reals(rows * heads * head_dim), source.reals(rows * heads * head_dim));
            let (k, v) = (source.reals(rows * kv_heads * head_dim), source.reals(rows * kv_heads * head_dim));
            let g = attention_backward(&d, &q, &k, &v, bounds, &shape);
            check("d_v", &v, &d, &g.d_v, |v| attention(&q, &k, v, bounds, &shape).0);
            // With a window of one, a query's single probability is 1 whatever it asks.
            if window != Some(1) {
                check("d_q", &q, &d, &g.d_q, |q| attention(q, &k, &v, bounds, &shape).0);
                check("d_k", &k, &d, &g.d_k, |k| attention(&q, k, &v, bounds, &shape).0);
            }
        }
    }
}
