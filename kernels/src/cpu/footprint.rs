//! Memory use of the CPU backend.

use super::{attention, attention_backward, distances, head, linear};
use crate::Storage;
use crate::contract::AttentionShape;
use crate::footprint::{Footprint, LowRank};
use crate::free_list::rounded;

/// Approximate size of a thread's buffers for packed factors: panels for half of its second-level cache, a strip of rows, and decoded
/// weights.
const PACKED: usize = 2 << 20;

/// Buffer sizes of a [`super::CpuBackend`].
#[derive(Clone, Copy, Debug)]
pub struct CpuFootprint {
    /// Number of threads: each has scratch memory of its own.
    pub threads: usize,
    /// Type of activations.
    pub storage: Storage,
}

impl CpuFootprint {
    /// Scratch memory of all threads that have a piece of work.
    fn each_thread(&self, pieces: usize, scratch: &[usize]) -> Vec<usize> {
        scratch.repeat(self.threads.min(pieces))
    }
}

/// The larger of two sets of buffers that never exist at the same time.
fn larger(one: Vec<usize>, other: Vec<usize>) -> Vec<usize> {
    if one.iter().sum::<usize>() > other.iter().sum() { one } else { other }
}

fn bytes(elements: usize) -> usize {
    elements * size_of::<f32>()
}

impl Footprint for CpuFootprint {
    fn storage(&self) -> usize {
        self.storage.bytes()
    }

    fn own_weight(&self, read_as: Storage) -> usize {
        if self.storage == Storage::Bf16 && read_as == Storage::F32 { Storage::Bf16.bytes() } else { 0 }
    }

    fn has_narrower(&self) -> bool {
        self.storage == Storage::F32
    }

    fn buffer(&self, bytes: usize) -> usize {
        rounded(bytes)
    }

    fn table(&self, bytes: usize) -> usize {
        bytes
    }

    fn workspace(&self) -> usize {
        self.threads * PACKED
    }

    fn bias(&self, out: usize) -> usize {
        bytes(out)
    }

    fn packing(&self, tokens: usize, sequences: usize) -> usize {
        (sequences + 1) * size_of::<usize>() + tokens * (size_of::<u32>() + size_of::<u64>())
    }

    fn segments(&self, _: usize, _: usize) -> usize {
        0
    }

    fn linear(&self, path: &LowRank) -> Vec<usize> {
        let (piece, scaled_b) = (linear::MASKED_ROWS.min(path.rows), bytes(path.out * path.rank));
        let masked = if path.drops { bytes(piece * path.inp) } else { 0 };
        larger(self.each_thread(path.rows.div_ceil(piece), &[masked]), vec![scaled_b])
    }

    fn linear_backward(&self, path: &LowRank) -> Vec<usize> {
        let d_down = bytes(path.rows * path.rank);
        let of_a = if path.drops { bytes(linear::GRADIENT_ROWS.min(path.rows) * path.inp) } else { 0 };
        [vec![d_down], larger(vec![of_a], self.linear(path))].concat()
    }

    fn attention(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize> {
        let block = attention::query_block(shape).min(tokens);
        self.each_thread(tokens.div_ceil(block), &attention::scratch(shape, block, tokens).map(bytes))
    }

    fn attention_backward(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize> {
        // Allocated in blocks. Their rounding is small compared to the slab's margin.
        let of_keys = bytes(2 * tokens * shape.kv_heads * shape.head_dim);
        // Shorter sequences make more pieces, but each takes less scratch memory.
        [vec![of_keys], self.each_thread(usize::MAX, &attention_backward::scratch(shape, tokens).map(bytes))].concat()
    }

    fn prefix_gradients(&self, elements: usize) -> Option<usize> {
        Some(bytes(elements))
    }

    fn scatter_rows(&self, _: usize) -> Vec<usize> {
        Vec::new()
    }

    fn cross_entropy(&self, rows: usize, vocab: usize, hidden: usize) -> Vec<usize> {
        head::scratch(rows, vocab, hidden).map(bytes).to_vec()
    }

    fn distances(&self, rows: usize, vocab: usize, hidden: usize, capped: bool) -> Vec<usize> {
        let (sizes, capped) = distances::scratch(rows, vocab, hidden, capped);
        sizes.into_iter().chain(capped).map(bytes).collect()
    }
}
