//! Causal attention over packed sequences, forward.
//!
//! The unit of work is a block of queries of one sequence. It processes one head after the other, and for each of them the keys in blocks,
//! with a running softmax (Milakov and Gimelshein, 1805.02867; FlashAttention, 2205.14135). The queries of all heads that share a key head
//! are stacked, so that one product computes them all. Keys after the block's last query or before its first window are skipped.

use super::CpuBackend;
use super::buffers::{Matrix, PackingTable, Vector};
use super::exp::{exp, ln};
use super::footprint::{CpuFootprint, bytes};
use super::product::{Factor, MatMut, MatRef, Parallelism, Store, Term};
use super::simd::{self, LANES, add_lanes, scale_into, vectorized};
use super::view::{View, ViewMut};
use crate::contract::{AttentionOps, AttentionScratch, AttentionShape, Result, check_attention};
use std::ops::Range;

/// Number of keys in a block.
pub(crate) const KEY_BLOCK: usize = 512;
/// Target number of rows of stacked queries.
const STACKED_ROWS: usize = 96;

/// Number of queries in a block, before stacking. A function of the shape alone.
pub(crate) fn query_block(shape: &AttentionShape) -> usize {
    (STACKED_ROWS / (shape.heads / shape.kv_heads)).clamp(8, 64)
}

vectorized! {
    /// The largest element. Ignores NaNs: the exponentials propagate them anyway.
    fn row_max(row: &[f32]) -> f32 {
        let mut lanes = [f32::NEG_INFINITY; LANES];
        let (blocks, rest) = row.as_chunks::<LANES>();
        for block in blocks {
            for lane in 0..LANES {
                lanes[lane] = if block[lane] > lanes[lane] { block[lane] } else { lanes[lane] };
            }
        }
        for (lane, &x) in lanes.iter_mut().zip(rest) {
            *lane = if x > *lane { x } else { *lane };
        }
        lanes.iter().fold(f32::NEG_INFINITY, |max, &x| if x > max { x } else { max })
    }

    /// `row = e^(row - max)`. Adds the results to `sums`, which may already contain earlier parts of the row.
    fn add_exponentials(row: &mut [f32], max: f32, sums: &mut [f32; LANES]) {
        let mut lanes = *sums;
        let (blocks, rest) = row.as_chunks_mut::<LANES>();
        for block in blocks {
            for lane in 0..LANES {
                block[lane] = exp(block[lane] - max);
                lanes[lane] += block[lane];
            }
        }
        for (lane, x) in lanes.iter_mut().zip(rest) {
            *x = exp(*x - max);
            *lane += *x;
        }
        *sums = lanes;
    }

    /// For a single number: outside of the loops for an instruction set, a fused multiply-add would be a function call.
    fn exponential(x: f32) -> f32 {
        exp(x)
    }
}

/// Divides positions of keys into blocks, none of which contains both shared and own positions. The boundaries between blocks do not depend
/// on `positions`.
pub(crate) fn key_blocks(shared: usize, positions: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let border = shared.clamp(positions.start, positions.end);
    [(0, positions.start..border), (shared, border..positions.end)].into_iter().flat_map(|(origin, part)| {
        let numbers =
            part.start.saturating_sub(origin) / KEY_BLOCK..part.end.saturating_sub(origin).div_ceil(KEY_BLOCK);
        let starts = numbers.map(move |number| origin + number * KEY_BLOCK);
        let blocks = starts.map(move |start| part.start.max(start)..part.end.min(start + KEY_BLOCK));
        blocks.filter(|block| !block.is_empty())
    })
}

/// Keys and values of one sequence, by position: first those of the shared prefix, then its own.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    shared: usize,
    /// Keys and values `[shared, kv_heads * head_dim]`.
    prefix: [View<'a>; 2],
    /// Keys and values from position `shared` on.
    own: [View<'a>; 2],
}

impl<'a> Context<'a> {
    /// For a sequence without a shared prefix.
    pub(crate) fn new(keys: &'a [f32], values: &'a [f32]) -> Self {
        Self { shared: 0, prefix: [View::F32(&[]); 2], own: [View::F32(keys), View::F32(values)] }
    }

    /// For the sequence with these rows of the packed keys and values, of whose positions the first `shared` are in the common prefix.
    pub(crate) fn packed(keys: &'a Matrix, values: &'a Matrix, rows: Range<usize>, shared: usize) -> Self {
        let both = [keys, values];
        let stretch = |rows: Range<usize>| both.map(|m| m.view().part(rows.start * m.cols..rows.end * m.cols));
        Self { shared, prefix: stretch(0..shared), own: stretch(rows) }
    }

    /// [`key_blocks`] of this sequence.
    pub(crate) fn blocks(&self, positions: Range<usize>) -> impl Iterator<Item = Range<usize>> + use<> {
        key_blocks(self.shared, positions)
    }

    /// Keys and values of head `kv`, for one of [`Context::blocks`].
    pub(crate) fn at(&self, block: &Range<usize>, shape: &AttentionShape, kv: usize) -> [Factor<'a>; 2] {
        let (d, cols) = (shape.head_dim, shape.kv_heads * shape.head_dim);
        let (rows, first) = match block.start < self.shared {
            true => (self.prefix, block.start),
            false => (self.own, block.start - self.shared),
        };
        rows.map(|rows| rows.part(first * cols + kv * d..rows.len()).strided(block.len(), d, cols))
    }
}

/// A block of one sequence's queries, with the keys and values that they may attend to.
pub(crate) struct Tile<'a> {
    /// Queries `[count, heads * head_dim]`, from the block's first row on.
    pub(crate) q: View<'a>,
    /// Keys and values of the sequence.
    pub(crate) context: Context<'a>,
    /// Position of the first query in the sequence.
    pub(crate) first: usize,
    /// Number of queries.
    pub(crate) count: usize,
}

/// Positions of the keys that the query at `position` attends to.
pub(crate) fn visible(shape: &AttentionShape, position: usize) -> Range<usize> {
    let first = shape.window.map_or(0, |window| (position + 1).saturating_sub(window));
    first..position + 1
}

/// Stacks the queries of the heads of group `kv`: row `j * count + i` is `scale *` head `j` of query `i`.
pub(crate) fn stack_queries(shape: &AttentionShape, q: View<'_>, count: usize, kv: usize, scale: f32, out: &mut [f32]) {
    let (d, group) = (shape.head_dim, shape.heads / shape.kv_heads);
    for (row, out) in out.chunks_exact_mut(d).enumerate() {
        let (j, i) = (row / count, row % count);
        let start = i * shape.heads * d + (kv * group + j) * d;
        q.part(start..start + d).copy_to(out);
        if scale != 1.0 {
            simd::scale(out, scale);
        }
    }
}

/// Elements of a tile's scratch, of `count` queries that see up to `keys` keys: stacked queries, scores, context and
/// running statistics.
fn scratch(shape: &AttentionShape, count: usize, keys: usize) -> [usize; 4] {
    let rows = shape.heads / shape.kv_heads * count;
    [rows * shape.head_dim, rows * keys.min(KEY_BLOCK), rows * shape.head_dim, rows * 2]
}

/// Computes attention for the tile's queries.
pub(crate) fn attend(
    b: &CpuBackend,
    parallelism: Parallelism<'_>,
    shape: &AttentionShape,
    tile: &Tile<'_>,
    mut out: ViewMut<'_>,
    mut log_sum_exp: Option<&mut [f32]>,
) -> Result<()> {
    let (d, group, count) = (shape.head_dim, shape.heads / shape.kv_heads, tile.count);
    let rows = group * count;
    let keys = visible(shape, tile.first).start..tile.first + count;
    let [of_queries, of_scores, of_context, of_statistics] = scratch(shape, count, keys.len());
    let mut queries = b.memory.take(of_queries, "attention queries")?;
    let mut scores = b.memory.take(of_scores, "attention scores")?;
    let mut context = b.memory.take(of_context, "attention context")?;
    let mut running = b.memory.take(of_statistics, "attention statistics")?;

    for kv in 0..shape.kv_heads {
        stack_queries(shape, tile.q, count, kv, shape.scale, queries.as_mut_slice());
        let (max, sum) = running.as_mut_slice().split_at_mut(rows);
        max.fill(f32::NEG_INFINITY);
        sum.fill(0.0);
        for block in tile.context.blocks(keys.clone()) {
            let (start, width) = (block.start, block.len());
            let scores = &mut scores.as_mut_slice()[..rows * width];
            let [keys_block, values_block] = tile.context.at(&block, shape, kv);
            let stacked = MatRef::new(queries.as_slice(), rows, d);
            let target = MatMut::new(&mut *scores, rows, width);
            b.product(parallelism, target, Store::Overwrite, Term::new(stacked, keys_block.t()));
            for row in 0..rows {
                let seen = visible(shape, tile.first + row % count);
                let scores = &mut scores[row * width..][..width];
                let rescale = soften(scores, start, &seen, &mut max[row], &mut sum[row]);
                if start > keys.start && rescale != 1.0 {
                    simd::scale(&mut context.as_mut_slice()[row * d..][..d], rescale);
                }
            }
            let store = if start == keys.start { Store::Overwrite } else { Store::Add };
            let target = MatMut::new(context.as_mut_slice(), rows, d);
            let probabilities = MatRef::new(scores, rows, width);
            b.product(parallelism, target, store, Term::new(probabilities, values_block));
        }
        for (row, context) in context.as_slice().chunks_exact(d).enumerate() {
            let (head, i) = (kv * group + row / count, row % count);
            let start = i * shape.heads * d + head * d;
            out.part(start..start + d).set(queries.as_mut_slice(), |out| scale_into(context, 1.0 / sum[row], out));
            if let Some(log_sum_exp) = &mut log_sum_exp {
                log_sum_exp[i * shape.heads + head] = (f64::from(max[row]) + ln(f64::from(sum[row]))) as f32;
            }
        }
    }
    Ok(())
}

/// Replaces the scores of keys `start..` by exponentials relative to the running maximum, zero outside of `seen`, and updates maximum and
/// sum. Returns the factor by which earlier sums must be scaled.
fn soften(scores: &mut [f32], start: usize, seen: &Range<usize>, max: &mut f32, sum: &mut f32) -> f32 {
    let from = seen.start.saturating_sub(start).min(scores.len());
    let to = seen.end.saturating_sub(start).min(scores.len());
    scores[..from].fill(0.0);
    scores[to.max(from)..].fill(0.0);
    if to <= from {
        return 1.0;
    }
    let scores = &mut scores[from..to];
    let block_max = row_max(scores);
    let new_max = if block_max > *max { block_max } else { *max };
    // There are no earlier sums to scale, and infinity minus infinity would be NaN.
    let rescale = if *max == f32::NEG_INFINITY { 1.0 } else { exponential(*max - new_max) };
    let mut lanes = [0.0; LANES];
    add_exponentials(scores, new_max, &mut lanes);
    *sum = *sum * rescale + add_lanes(lanes);
    *max = new_max;
    rescale
}

/// A block of queries with its part of the outputs.
struct Item<'a> {
    context: Context<'a>,
    /// Its first row, and the position of that row in the sequence.
    row: usize,
    first: usize,
    count: usize,
    out: ViewMut<'a>,
    log_sum_exp: &'a mut [f32],
}

impl AttentionOps for CpuBackend {
    fn attention(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        packing: &PackingTable,
        shape: &AttentionShape,
        out: &mut Matrix,
        log_sum_exp: &mut Vector,
    ) -> Result<()> {
        let (queries, keys) = ([("q", q), ("out", &*out)], [("k", k), ("v", v)]);
        check_attention("attention", shape, packing.tokens(), &queries, &keys, log_sum_exp.len())?;
        let q_cols = q.cols;
        let mut items = Vec::new();
        let (mut out, mut log_sum_exp) = (out.view_mut(), log_sum_exp.data_mut());
        for (sequence, shared) in packing.sequences() {
            let context = Context::packed(k, v, sequence.clone(), shared);
            for row in sequence.clone().step_by(query_block(shape)) {
                let (first, count) = (shared + row - sequence.start, query_block(shape).min(sequence.end - row));
                let (item_out, item_lse);
                (item_out, out) = out.split_at(count * q_cols);
                (item_lse, log_sum_exp) = log_sum_exp.split_at_mut(count * shape.heads);
                items.push(Item { context, row, first, count, out: item_out, log_sum_exp: item_lse });
            }
        }
        // Longest rows first, so that all threads finish at about the same time.
        items.sort_by_key(|item| std::cmp::Reverse(item.first));
        self.threads.try_for_each(items, |item| {
            let q = q.view().part(item.row * q_cols..(item.row + item.count) * q_cols);
            let tile = Tile { q, context: item.context, first: item.first, count: item.count };
            attend(self, Parallelism::OneThread, shape, &tile, item.out, Some(item.log_sum_exp))
        })
    }
}

impl AttentionScratch for CpuFootprint {
    fn attention(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize> {
        let block = query_block(shape).min(tokens);
        self.each_thread(tokens.div_ceil(block), &scratch(shape, block, tokens).map(bytes))
    }
}
