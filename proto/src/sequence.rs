//! Methods of token sequences.

use crate::v1::Sequence;

impl Sequence {
    /// Number of its tokens that bear loss.
    #[must_use]
    pub fn loss_tokens(&self) -> u64 {
        self.loss.iter().map(|range| u64::from(range.end.saturating_sub(range.start))).sum()
    }

    /// Tokens before the first whose logits are needed. At least one token always remains.
    fn unscored(&self) -> usize {
        let scored = self.loss.first().map_or(usize::MAX, |range| range.start.max(1) as usize - 1);
        scored.min(self.token_ids.len().saturating_sub(1))
    }
}

/// Length of the common prefix of all sequences whose logits are not needed; at least one token of each remains. With a
/// causal mask the hidden states of a common prefix are the same in all sequences.
#[must_use]
pub fn common_prefix(sequences: &[Sequence]) -> usize {
    let Some((first, others)) = sequences.split_first() else { return 0 };
    others.iter().fold(first.unscored(), |common, other| {
        let alike = first.token_ids.iter().zip(&other.token_ids).take(common).take_while(|(a, b)| a == b).count();
        alike.min(other.unscored())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::TokenRange;

    fn sequence(ids: &[u32], loss: &[(u32, u32)]) -> Sequence {
        let loss = loss.iter().map(|&(start, end)| TokenRange { start, end }).collect();
        Sequence { sample: 0, token_ids: ids.to_vec(), loss, weights: Vec::new() }
    }

    #[test]
    fn a_common_prefix_is_not_scored_and_leaves_something_to_each() {
        let same = sequence(&[1, 2, 3], &[]);
        for (sequences, expected) in [
            (vec![], 0),
            (vec![same.clone()], 2),
            (vec![same.clone(), same.clone()], 2),
            (vec![same.clone(), sequence(&[1, 2, 4, 5], &[(2, 4)])], 1),
            (vec![same.clone(), sequence(&[2, 2, 3], &[])], 0),
            (vec![same.clone(), sequence(&[1], &[])], 0),
            (vec![same, sequence(&[1, 2, 3, 4], &[(0, 1)])], 0),
        ] {
            assert_eq!(common_prefix(&sequences), expected, "{sequences:?}");
        }
    }

    #[test]
    fn loss_tokens_are_those_of_all_ranges() {
        assert_eq!(sequence(&[1; 9], &[(1, 3), (5, 9)]).loss_tokens(), 6);
    }
}
