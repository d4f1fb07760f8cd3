//! Upper bounds of the size of micro-batches.

use crate::model::Keep;
use crate::packed::{self, Packed};
use ballast_basemodel::Architecture;
use ballast_kernels::{Footprint, PackedLayout};
use ballast_proto::v1::LargestMicroBatch;

/// Upper bounds of the size of a run's micro-batches. No single micro-batch needs to reach all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MicroBatchSize {
    /// Tokens of all sequences.
    pub tokens: usize,
    /// Tokens that are computed: fewer than `tokens` when sequences share a prefix.
    pub computed: usize,
    /// Tokens that are scored.
    pub scored: usize,
    /// What the forward pass keeps of each layer.
    pub keep: Keep,
}

impl MicroBatchSize {
    /// The bounds of a run; `shares_prefixes` says whether its workers compute a common prefix of all sequences only once.
    #[must_use]
    pub fn new(largest: &LargestMicroBatch, shares_prefixes: bool, keep: Keep) -> Self {
        let [tokens, distinct, scored] = [largest.tokens, largest.distinct_tokens, largest.loss_tokens]
            .map(|tokens| usize::try_from(tokens).unwrap_or(usize::MAX));
        let computed = if shares_prefixes { packed::most_rows(tokens, distinct) } else { tokens };
        Self { tokens, computed, scored, keep }
    }

    /// A micro-batch of this size, as a single sequence.
    pub(super) fn packed(self) -> Packed {
        let computed = self.computed.max(1);
        let scored = self.scored.clamp(1, computed);
        Packed {
            ids: vec![0; computed],
            layout: PackedLayout::new(&[u32::try_from(computed).unwrap_or(u32::MAX)], &[0]),
            rows: (0..scored as u32).collect(),
            targets: vec![0; scored],
            positions: vec![1; scored],
            weights: vec![1.0; scored],
            tokens: self.tokens as u64,
        }
    }

    /// Bytes that the backward pass of attention takes for the gradients of a shared prefix. The estimate counts them for the whole backward pass, and as
    /// if all tokens were in the prefix: they are few.
    pub(super) fn prefix_gradients(self, footprint: &impl Footprint, architecture: &Architecture) -> usize {
        let keys_and_values =
            architecture.attentions().map(|block| 2 * block.kv_heads * block.head_dim).max().unwrap_or(0);
        let shares_prefix = self.computed.max(1) < self.tokens;
        shares_prefix.then(|| footprint.prefix_gradients(self.tokens * keys_and_values)).flatten().unwrap_or(0)
    }
}
