//! Samples, and the limit of their length.

use ballast_runfile::OnTooLong;
use std::ops::Range;

/// A token sequence for training.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sample {
    /// Token ids, without padding.
    pub ids: Vec<u32>,
    /// Ranges of tokens that bear loss: ascending, disjoint and not empty. None starts at 0, because no token predicts
    /// the first one.
    pub loss: Vec<Range<u32>>,
    /// Factor on the loss of each range; empty if all are 1.
    pub weights: Vec<f32>,
}

impl Sample {
    /// Number of tokens that bear loss.
    #[must_use]
    pub fn loss_tokens(&self) -> u64 {
        self.loss.iter().map(|r| u64::from(r.end - r.start)).sum()
    }

    /// The ids before the first answer, which are the prompt at inference.
    #[must_use]
    pub fn prompt(&self) -> &[u32] {
        let end = self.loss.first().map_or(self.ids.len(), |r| r.start as usize);
        &self.ids[..end.min(self.ids.len())]
    }
}

/// Result of the length limit for a sample.
#[derive(Clone, Debug, PartialEq)]
pub enum Fitted {
    /// It is short enough.
    Whole(Sample),
    /// It was truncated.
    Cut(Sample),
    /// It is too long and was skipped.
    Skipped,
    /// It was left out because truncation would have left no loss.
    NothingLeft,
}

/// Applies the length limit.
///
/// # Errors
/// The length of the sample when it is too long and the policy is to fail.
pub fn fit(mut sample: Sample, max_tokens: usize, policy: OnTooLong) -> Result<Fitted, usize> {
    if sample.ids.len() <= max_tokens {
        return Ok(Fitted::Whole(sample));
    }
    match policy {
        OnTooLong::Fail => Err(sample.ids.len()),
        OnTooLong::Skip => Ok(Fitted::Skipped),
        OnTooLong::Truncate => {
            sample.ids.truncate(max_tokens);
            let end = position(max_tokens);
            sample.loss.retain_mut(|range| {
                range.end = range.end.min(end);
                range.start < range.end
            });
            sample.weights.truncate(sample.loss.len());
            Ok(if sample.loss.is_empty() { Fitted::NothingLeft } else { Fitted::Cut(sample) })
        }
    }
}

/// An index as `u32`. Samples have far fewer than 2^32 tokens, because a row is limited in length.
pub(super) fn position(index: usize) -> u32 {
    u32::try_from(index).unwrap_or(u32::MAX)
}
