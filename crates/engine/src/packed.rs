//! Checks and packs the sequences of a micro-batch.

use crate::model::{self, Decoder};
use ballast_basemodel::Architecture;
use ballast_kernels::{Backend, PackedLayout};
use ballast_proto::common_prefix;
use ballast_proto::v1::Sequence;
use std::iter::repeat;

/// Packed sequences with the rows that are scored.
///
/// The hidden state at `t - 1` is scored if the token at `t` bears loss. So the first token of a sequence is never scored.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Packed {
    pub(crate) ids: Vec<u32>,
    pub(crate) layout: PackedLayout,
    /// Rows whose hidden states are scored, ascending.
    pub(crate) rows: Vec<u32>,
    /// The token that each of these rows should predict.
    pub(crate) targets: Vec<u32>,
    /// The position of each target in its answer, from 1 on.
    pub(crate) positions: Vec<u32>,
    /// Factor on the loss of each target.
    pub(crate) weights: Vec<f32>,
    /// Number of tokens of all sequences, with a shared prefix counted for each of them.
    pub(crate) tokens: u64,
}

/// How to store a prefix that all sequences have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prefix {
    /// In every sequence.
    Repeated,
    /// Once, if that saves enough tokens.
    Shared,
}

impl Prefix {
    /// Shared if the decoder's backend and all its blocks can do that.
    pub(crate) fn on(decoder: &Decoder<impl Backend>) -> Self {
        let shares = decoder.backend().shares_prefixes() && model::shares_prefixes(decoder.architecture());
        if shares { Self::Shared } else { Self::Repeated }
    }

    /// Number of tokens that are stored only once, of sequences with these lengths whose first `common` tokens are the same.
    pub(crate) fn shared(self, common: usize, lengths: impl ExactSizeIterator<Item = usize>) -> usize {
        let saved = common * lengths.len().saturating_sub(1);
        if self == Self::Shared && saved * WORTH_SHARING >= lengths.sum() { common } else { 0 }
    }
}

/// A prefix is shared only if that saves at least one token in this number: it costs an additional product in every block of attention.
const WORTH_SHARING: usize = 32;

impl Packed {
    /// Packs sequences for this model. The result depends only on the sequences, so every worker computes the same gradient for them.
    ///
    /// # Errors
    /// A description of the first sequence that does not fit the model or violates the protocol.
    pub(crate) fn new(sequences: &[Sequence], architecture: &Architecture, prefix: Prefix) -> Result<Self, String> {
        for sequence in sequences {
            check(sequence, architecture).map_err(|detail| format!("sample {}: {detail}", sequence.sample))?;
        }
        let shared = if prefix == Prefix::Shared { shared_prefix(sequences) } else { 0 };
        let first_ids = sequences.first().map_or(&[][..], |sequence| &sequence.token_ids[..shared]);
        let (mut ids, mut rows, mut targets, mut positions) = (first_ids.to_vec(), Vec::new(), Vec::new(), Vec::new());
        let mut weights = Vec::new();
        for sequence in sequences {
            // Row of the sequence's token at position `shared`.
            let first = ids.len() as u32;
            for (range, weight) in sequence.loss.iter().zip(sequence.weights.iter().chain(repeat(&1.0))) {
                for token in range.start.max(1)..range.end {
                    rows.push(first + token - 1 - shared as u32);
                    targets.push(sequence.token_ids[token as usize]);
                    positions.push(token - range.start + 1);
                    weights.push(*weight);
                }
            }
            ids.extend_from_slice(&sequence.token_ids[shared..]);
        }
        let lengths: Vec<u32> = sequences.iter().map(|s| s.token_ids.len() as u32).collect();
        let samples: Vec<u64> = sequences.iter().map(|s| s.sample).collect();
        let layout = PackedLayout::sharing(shared as u32, &lengths, &samples);
        Ok(Self {
            ids,
            layout,
            rows,
            targets,
            positions,
            weights,
            tokens: lengths.iter().map(|&length| u64::from(length)).sum(),
        })
    }
}

/// Length of the prefix that all sequences have in common, or 0 if sharing it is not worth its cost.
fn shared_prefix(sequences: &[Sequence]) -> usize {
    Prefix::Shared.shared(common_prefix(sequences), sequences.iter().map(|s| s.token_ids.len()))
}

/// Maximum number of rows of packed sequences with `tokens` tokens, of which `distinct` remain if the common prefix is counted once. There
/// may be more than `distinct` rows, because sharing is not always worth its cost.
pub(crate) fn most_rows(tokens: usize, distinct: usize) -> usize {
    distinct.saturating_add(distinct / (WORTH_SHARING - 1)).min(tokens)
}

/// Checks that there are token ids, that all are in the vocabulary, and that they are no more than the model's positions.
pub(crate) fn check_ids(ids: &[u32], architecture: &Architecture) -> Result<(), String> {
    if ids.is_empty() {
        return Err("no tokens".into());
    }
    if ids.len() > architecture.max_positions {
        return Err(format!("{} tokens; the model has {} positions", ids.len(), architecture.max_positions));
    }
    match ids.iter().find(|&&id| id as usize >= architecture.vocab_size) {
        Some(id) => Err(format!("token id {id}; the vocabulary has {}", architecture.vocab_size)),
        None => Ok(()),
    }
}

fn check(sequence: &Sequence, architecture: &Architecture) -> Result<(), String> {
    check_ids(&sequence.token_ids, architecture)?;
    if ![0, sequence.loss.len()].contains(&sequence.weights.len()) {
        return Err(format!("{} weights for {} loss ranges", sequence.weights.len(), sequence.loss.len()));
    }
    let mut end = 0;
    for range in &sequence.loss {
        if range.start < end || range.start >= range.end || range.end as usize > sequence.token_ids.len() {
            return Err(format!(
                "loss range {}..{} is empty, out of order or beyond {} tokens",
                range.start,
                range.end,
                sequence.token_ids.len()
            ));
        }
        end = range.end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_proto::v1::TokenRange;

    fn architecture() -> Architecture {
        Architecture { vocab_size: 10, max_positions: 6, ..Architecture::tiny() }
    }

    fn sequence(ids: &[u32], loss: &[(u32, u32)]) -> Sequence {
        let loss = loss.iter().map(|&(start, end)| TokenRange { start, end }).collect();
        Sequence { sample: 7, token_ids: ids.to_vec(), loss, weights: Vec::new() }
    }

    #[test]
    fn the_row_before_a_loss_token_is_scored_and_first_tokens_never_are() {
        let sequences = [sequence(&[1, 2, 3, 4], &[(0, 1), (2, 4)]), sequence(&[5, 6, 7], &[(0, 3)])];
        let packed = Packed::new(&sequences, &architecture(), Prefix::Repeated).unwrap();
        assert_eq!(packed.ids, [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(packed.rows, [1, 2, 4, 5]);
        assert_eq!(packed.targets, [3, 4, 6, 7]);
        assert_eq!(packed.layout.bounds(), [0, 4, 7]);
    }

    #[test]
    fn a_common_prefix_is_stored_once() {
        let sequences =
            [sequence(&[1, 2, 3, 4], &[(3, 4)]), sequence(&[1, 2, 5], &[(2, 3)]), sequence(&[1, 2, 3], &[])];
        let packed = Packed::new(&sequences, &architecture(), Prefix::Shared).unwrap();
        // Only one of the two common tokens is shared, because the second is scored in the second sequence.
        assert_eq!(packed.ids, [1, 2, 3, 4, 2, 5, 2, 3]);
        assert_eq!((packed.layout.bounds(), packed.layout.shared()), (&[0, 1, 4, 6, 8][..], 1));
        assert_eq!((packed.layout.first_positions(), packed.layout.samples()), (&[0, 1, 1, 1][..], &[7; 4][..]));
        assert_eq!((packed.rows, packed.targets, packed.tokens), (vec![2, 4], vec![4, 5], 10));
    }

    #[test]
    fn a_prefix_is_shared_only_if_it_saves_enough() {
        let same = sequence(&[1, 2, 3], &[]);
        assert_eq!(shared_prefix(&[same.clone(), same.clone()]), 2);
        assert_eq!(shared_prefix(std::slice::from_ref(&same)), 0, "nothing is saved");
        assert_eq!(shared_prefix(&[]), 0);
        let begins = |length: usize| Sequence { token_ids: [vec![1], vec![2; length - 1]].concat(), ..same.clone() };
        let other = |length: usize| Sequence { token_ids: [vec![1], vec![3; length - 1]].concat(), ..same.clone() };
        assert_eq!(shared_prefix(&[begins(16), other(16)]), 1);
        assert_eq!(shared_prefix(&[begins(16), other(17)]), 0);
    }

    #[test]
    fn no_packing_has_more_rows_than_are_planned() {
        for (lengths, prefix) in [(vec![20, 30, 40], 7), (vec![400, 400], 24), (vec![400, 400], 25), (vec![9], 3)] {
            let of = |length: u32, last| (0..length).map(|i| if i < prefix { 1 } else { last }).collect::<Vec<_>>();
            let sequences: Vec<Sequence> =
                lengths.iter().zip(2..).map(|(&l, last)| sequence(&of(l, last), &[])).collect();
            let tokens = lengths.iter().sum::<u32>() as usize;
            let distinct = tokens - (lengths.len() - 1) * prefix as usize;
            let architecture = Architecture { max_positions: 400, ..architecture() };
            let rows = Packed::new(&sequences, &architecture, Prefix::Shared).unwrap().ids.len();
            assert!((rows..=rows + rows / 31).contains(&most_rows(tokens, distinct)), "{lengths:?}: {rows} rows");
        }
    }

    #[test]
    fn malformed_sequences_are_named() {
        for (sequence, expected) in [
            (sequence(&[], &[]), "no tokens"),
            (sequence(&[0; 7], &[]), "6 positions"),
            (sequence(&[10], &[]), "token id 10"),
            (sequence(&[1, 2], &[(1, 3)]), "1..3"),
            (sequence(&[1, 2], &[(1, 1)]), "1..1"),
            (sequence(&[1, 2, 3], &[(1, 2), (1, 3)]), "1..3"),
        ] {
            let message = Packed::new(&[sequence], &architecture(), Prefix::Shared).unwrap_err();
            assert!(message.contains(expected) && message.contains("sample 7"), "{message}");
        }
    }
}
