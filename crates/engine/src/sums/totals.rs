//! Losses and tokens of a step, as integers that are summed over all ranks.

use crate::exact;
use ballast_proto::v1::Stream;

/// Position of the number of all loss tokens.
const TOKENS: usize = 0;
/// Position of the number of loss tokens in micro-batches whose loss is finite.
const FINITE: usize = 1;
/// First position of the streams' summed losses, in fixed point.
const LOSSES: usize = 2;
/// First position of the numbers of terms in these sums.
const TERMS: usize = LOSSES + Stream::ALL.len();

/// Losses and tokens of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Totals(pub(super) [i64; Totals::LENGTH]);

impl Totals {
    pub(super) const LENGTH: usize = TERMS + Stream::ALL.len();

    /// Adds a micro-batch. `loss` is the fixed-point sum of `terms` terms, or `None` if it is not finite.
    pub(super) fn add(&mut self, stream: Stream, loss: Option<i64>, terms: usize, tokens: usize) {
        self.0[TOKENS] += tokens as i64;
        if let Some(loss) = loss {
            let sum = &mut self.0[LOSSES + stream as usize];
            *sum = sum.wrapping_add(loss);
            self.0[TERMS + stream as usize] += terms as i64;
            self.0[FINITE] += tokens as i64;
        }
    }

    /// Tokens that bear loss.
    pub(crate) fn tokens(&self) -> i64 {
        self.0[TOKENS]
    }

    /// Of these, the tokens of micro-batches whose loss is finite.
    pub(crate) fn finite_tokens(&self) -> u64 {
        self.0[FINITE].unsigned_abs()
    }

    /// Mean loss of a stream's finite micro-batches; `None` without any.
    pub(crate) fn mean(&self, stream: Stream) -> Option<f64> {
        let terms = self.0[TERMS + stream as usize];
        (terms > 0).then(|| exact::loss_from_fixed(self.0[LOSSES + stream as usize]) / terms as f64)
    }
}
