//! Causal attention over packed sequences, backward.
//!
//! Probabilities are recomputed from the saved log-sum-exp (FlashAttention, 2205.14135, section 3.1). The unit of work is a few blocks of
//! one sequence's queries, with one key head. The gradients of the queries belong to this unit alone. Several units add to the gradients of
//! keys and values, in a fixed order ([`KeyHead`]). Gradients of a shared prefix are summed over the sequences, in their order.

use super::CpuBackend;
use super::attention::{Context, KEY_BLOCK, query_block, stack_queries, visible};
use super::attention_keys::{FailureFlag, KeyHead};
use super::buffers::{Matrix, PackingTable, Vector};
use super::exp::exp;
use super::footprint::{CpuFootprint, bytes};
use super::product::{MatMut, MatRef, Parallelism, Store, Term};
use super::simd::{dot, scale_into, vectorized};
use super::view::{View, ViewMut};
use crate::contract::{AttentionBackwardOps, AttentionBackwardScratch, AttentionShape, Result, check_attention};
use std::ops::Range;

vectorized! {
    /// `p = e^(s - lse)` in place of the scores, and `ds = p (dp - delta)` in place of `dp`.
    fn probabilities_and_score_gradients(scores: &mut [f32], d_p: &mut [f32], log_sum_exp: f32, delta: f32) {
        for (score, d_p) in scores.iter_mut().zip(d_p) {
            let p = exp(*score - log_sum_exp);
            *score = p;
            *d_p = p * (*d_p - delta);
        }
    }
}

/// Inputs of the backward pass.
struct Inputs<'a> {
    shape: &'a AttentionShape,
    d_out: View<'a>,
    q: View<'a>,
    out: View<'a>,
    log_sum_exp: &'a [f32],
}

/// Some of one sequence's queries, with one key head.
struct Item<'a> {
    context: Context<'a>,
    kv: usize,
    /// Positions of the queries, and the row of the first.
    positions: Range<usize>,
    row: usize,
    /// `d_q[j]`: their rows of the group's head `j`.
    d_q: Vec<Vec<ViewMut<'a>>>,
    keys: &'a KeyHead,
}

/// The rows of every head, per sequence: `[sequence][head][row]`.
fn split_heads<'a>(matrix: &'a mut Matrix, packing: &PackingTable, head_dim: usize) -> Vec<Vec<Vec<ViewMut<'a>>>> {
    let (cols, heads) = (matrix.cols, matrix.cols / head_dim);
    let mut rows = matrix.view_mut().chunks(cols);
    packing
        .bounds
        .windows(2)
        .map(|bounds| {
            let length = bounds[1] - bounds[0];
            let mut by_head: Vec<Vec<ViewMut<'a>>> = (0..heads).map(|_| Vec::with_capacity(length)).collect();
            for row in rows.by_ref().take(length) {
                by_head.iter_mut().zip(row.chunks(head_dim)).for_each(|(head, part)| head.push(part));
            }
            by_head
        })
        .collect()
}

impl AttentionBackwardOps for CpuBackend {
    fn attention_backward(
        &self,
        d_out: &Matrix,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        out: &Matrix,
        log_sum_exp: &Vector,
        packing: &PackingTable,
        shape: &AttentionShape,
        d_q: &mut Matrix,
        d_k: &mut Matrix,
        d_v: &mut Matrix,
    ) -> Result<()> {
        let queries = [("d_out", d_out), ("q", q), ("out", out), ("d_q", &*d_q)];
        let keys = [("k", k), ("v", v), ("d_k", &*d_k), ("d_v", &*d_v)];
        check_attention("attention_backward", shape, packing.tokens(), &queries, &keys, log_sum_exp.len())?;
        let inputs =
            Inputs { shape, d_out: d_out.view(), q: q.view(), out: out.view(), log_sum_exp: log_sum_exp.data() };
        let mut heads = key_heads(self, packing, shape)?;
        let items = items(k, v, packing, shape, &heads, d_q);
        // If there is only one item, all threads share its products.
        let parallelism =
            if items.len() == 1 { Parallelism::AllThreads(&self.threads) } else { Parallelism::OneThread };
        let failed = FailureFlag::default();
        self.threads
            .try_for_each(items, |item| failed.watch(|| some_queries(self, parallelism, &inputs, item, &failed)))?;

        // A shared prefix is the first sequence of the layout.
        let (prefix, others) = heads.split_at_mut(shape.kv_heads);
        if packing.shared > 0 {
            let sums = prefix.iter_mut().enumerate().collect();
            self.threads.for_each(sums, |(kv, sum)| {
                others.iter().skip(kv).step_by(shape.kv_heads).for_each(|other| sum.add_prefix_of(other))
            });
        }
        let [d_k, d_v] = [d_k, d_v].map(|matrix| split_heads(matrix, packing, shape.head_dim).into_iter().flatten());
        self.threads.for_each(heads.iter().zip(d_k.zip(d_v)).collect(), |(head, (d_k, d_v))| head.write([d_k, d_v]));
        Ok(())
    }
}

/// The rows of all sequences.
fn key_heads(b: &CpuBackend, packing: &PackingTable, shape: &AttentionShape) -> Result<Vec<KeyHead>> {
    let of_sequence = packing.sequences().flat_map(|(rows, shared)| {
        (0..shape.kv_heads).map(move |_| KeyHead::new(b, shape, shared, shared + rows.len()))
    });
    of_sequence.collect()
}

/// All items, longest sequences first. Items with the same key head are in the order of their queries, as [`KeyHead::add`] requires, and
/// the heads alternate.
fn items<'a>(
    k: &'a Matrix,
    v: &'a Matrix,
    packing: &PackingTable,
    shape: &AttentionShape,
    heads: &'a [KeyHead],
    d_q: &'a mut Matrix,
) -> Vec<Item<'a>> {
    let mut items = Vec::new();
    let sequences =
        packing.sequences().zip(split_heads(d_q, packing, shape.head_dim)).zip(heads.chunks_exact(shape.kv_heads));
    for (((rows, shared), d_q), heads) in sequences {
        let length = shared + rows.len();
        let context = Context::packed(k, v, rows.clone(), shared);
        // A short sequence is one item per head, so that its keys and gradients stay in the cache. A long one is divided among threads.
        let at_once = if length <= KEY_BLOCK { length } else { query_block(shape) };
        let mut d_q: Vec<_> = d_q.into_iter().map(Vec::into_iter).collect();
        for first in (shared..length).step_by(at_once) {
            let positions = first..length.min(first + at_once);
            for (kv, (keys, d_q)) in heads.iter().zip(d_q.chunks_exact_mut(shape.heads / shape.kv_heads)).enumerate() {
                let d_q = d_q.iter_mut().map(|rows| rows.take(positions.len()).collect()).collect();
                items.push(Item {
                    context,
                    kv,
                    positions: positions.clone(),
                    row: rows.start + first - shared,
                    d_q,
                    keys,
                });
            }
        }
    }
    // The sort is stable, so items of one key head stay in order.
    items.sort_by_key(|item| std::cmp::Reverse(item.keys.length()));
    items
}

/// Elements of the scratch of an item of a sequence of `length` positions: queries, gradients of context and queries, scores, their gradients,
/// and deltas.
fn scratch(shape: &AttentionShape, length: usize) -> [usize; 6] {
    let rows = shape.heads / shape.kv_heads * query_block(shape).min(length);
    let (of_queries, of_scores) = (rows * shape.head_dim, rows * length.min(KEY_BLOCK));
    [of_queries, of_queries, of_queries, of_scores, of_scores, rows]
}

fn some_queries(
    b: &CpuBackend,
    parallelism: Parallelism<'_>,
    inputs: &Inputs<'_>,
    mut item: Item<'_>,
    failed: &FailureFlag,
) -> Result<()> {
    let shape = inputs.shape;
    let (d, group, most) = (shape.head_dim, shape.heads / shape.kv_heads, query_block(shape));
    let q_cols = shape.heads * d;
    let [of_queries, of_d_context, of_d_queries, of_scores, of_d_scores, of_deltas] =
        scratch(shape, item.positions.end);
    let take = |len| b.memory.take(len, "attention gradients");
    let (mut queries, mut d_context, mut d_queries) = (take(of_queries)?, take(of_d_context)?, take(of_d_queries)?);
    let (mut scores, mut d_scores) = (take(of_scores)?, take(of_d_scores)?);
    let mut deltas = take(of_deltas)?;
    let (mut row_scratch, mut other_scratch) = (vec![0.0; d], vec![0.0; d]);

    for first in item.positions.clone().step_by(most) {
        let count = most.min(item.positions.end - first);
        let rows = group * count;
        let before = first - item.positions.start;
        let row = item.row + before;
        let block = row * q_cols..(row + count) * q_cols;
        stack_queries(
            shape,
            inputs.q.part(block.clone()),
            count,
            item.kv,
            shape.scale,
            &mut queries.as_mut_slice()[..rows * d],
        );
        stack_queries(shape, inputs.d_out.part(block), count, item.kv, 1.0, &mut d_context.as_mut_slice()[..rows * d]);
        let stacked = MatRef::new(queries.as_slice(), rows, d);
        let d_stacked = MatRef::new(d_context.as_slice(), rows, d);
        let head_of = |stacked_row: usize| item.kv * group + stacked_row / count;
        for (stacked_row, delta) in deltas.as_mut_slice()[..rows].iter_mut().enumerate() {
            let start = (row + stacked_row % count) * q_cols + head_of(stacked_row) * d;
            let (d_out, out) = (inputs.d_out.part(start..start + d), inputs.out.part(start..start + d));
            *delta = dot(d_out.f32(&mut row_scratch), out.f32(&mut other_scratch));
        }

        let keys = visible(shape, first).start..first + count;
        for block in item.context.blocks(keys.clone()) {
            let (start, width) = (block.start, block.len());
            let scores = &mut scores.as_mut_slice()[..rows * width];
            let d_scores = &mut d_scores.as_mut_slice()[..rows * width];
            let [k, v] = item.context.at(&block, shape, item.kv);
            b.product(parallelism, MatMut::new(&mut *scores, rows, width), Store::Overwrite, Term::new(stacked, k.t()));
            b.product(
                parallelism,
                MatMut::new(&mut *d_scores, rows, width),
                Store::Overwrite,
                Term::new(d_stacked, v.t()),
            );
            for stacked_row in 0..rows {
                let position = stacked_row % count;
                let lse = inputs.log_sum_exp[(row + position) * shape.heads + head_of(stacked_row)];
                let seen = visible(shape, first + position);
                let scores = &mut scores[stacked_row * width..][..width];
                let d_scores = &mut d_scores[stacked_row * width..][..width];
                differentiate(scores, d_scores, start, &seen, lse, deltas.as_slice()[stacked_row]);
            }
            let probabilities = MatRef::new(scores, rows, width);
            let d_scores = MatRef::new(d_scores, rows, width);
            let store = if start == keys.start { Store::Overwrite } else { Store::Add };
            let d_queries = MatMut::new(d_queries.as_mut_slice(), rows, d);
            b.product(parallelism, d_queries, store, Term::new(d_scores, k));
            item.keys.add(&(first..first + count), &block, failed, |[d_k, d_v]| {
                b.product(parallelism, MatMut::new(d_v, width, d), Store::Add, Term::new(probabilities.t(), d_stacked));
                b.product(parallelism, MatMut::new(d_k, width, d), Store::Add, Term::new(d_scores.t(), stacked));
            });
        }
        for (stacked_row, gradient) in d_queries.as_slice()[..rows * d].chunks_exact(d).enumerate() {
            let d_q = &mut item.d_q[stacked_row / count][before + stacked_row % count];
            d_q.set(&mut row_scratch, |d_q| scale_into(gradient, shape.scale, d_q));
        }
    }
    Ok(())
}

/// Probabilities and score gradients of one query against keys `start..`; zero where it does not see.
fn differentiate(scores: &mut [f32], d_scores: &mut [f32], start: usize, seen: &Range<usize>, lse: f32, delta: f32) {
    let from = seen.start.saturating_sub(start).min(scores.len());
    let to = seen.end.saturating_sub(start).min(scores.len()).max(from);
    for hidden in [0..from, to..scores.len()] {
        scores[hidden.clone()].fill(0.0);
        d_scores[hidden].fill(0.0);
    }
    probabilities_and_score_gradients(&mut scores[from..to], &mut d_scores[from..to], lse, delta);
}

impl AttentionBackwardScratch for CpuFootprint {
    fn attention_backward(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize> {
        // Allocated in blocks. Their rounding is small compared to the slab's margin.
        let of_keys = bytes(2 * tokens * shape.kv_heads * shape.head_dim);
        // Shorter sequences make more pieces, but each takes less scratch memory.
        [vec![of_keys], self.each_thread(usize::MAX, &scratch(shape, tokens).map(bytes))].concat()
    }

    fn prefix_gradients(&self, elements: usize) -> Option<usize> {
        Some(bytes(elements))
    }
}
