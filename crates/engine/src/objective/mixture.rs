//! Weighs the streams of a step against each other.
//!
//! A step minimizes the weighted sum of its streams' mean losses. Task and replay share a weight of 1 in proportion to their loss tokens, as if
//! their rows stood in one file. Unwanted answers have a weight of their own.

use ballast_proto::v1::{Stream, StreamTotals};

/// The factor on the gradient of a stream whose mean is over `terms` terms. There is one gradient sum for all streams, which is divided by the
/// loss tokens of the whole step; the factor makes up for that. It is exactly 1 in supervised tuning, also with replay.
pub(super) fn factor(own: &StreamTotals, terms: u64, step: &[StreamTotals], avoid_weight: f64) -> f32 {
    let tokens = |totals: &StreamTotals| totals.loss_tokens as f64;
    let all: f64 = step.iter().map(tokens).sum();
    let learned: f64 = step.iter().filter(|totals| totals.stream() != Stream::Avoid).map(tokens).sum();
    let factor = match own.stream() {
        Stream::Task | Stream::Replay => (tokens(own) / terms as f64) * (all / learned),
        Stream::Avoid => avoid_weight * all / terms as f64,
    };
    factor as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unlearning with losses of 1 and 2.5 and a weight of 0.1 gives 1 - 0.25, however many tokens each stream has.
    #[test]
    fn each_stream_has_its_own_mean() {
        let totals = |stream: Stream, loss_tokens| StreamTotals { stream: stream.into(), samples: 1, loss_tokens };
        let step = [totals(Stream::Task, 30), totals(Stream::Avoid, 7)];
        let [task, avoid] = step.map(|own| factor(&own, own.loss_tokens, &step, 0.1));
        assert!(((task * 30.0 - avoid * 7.0 * 2.5) / 37.0 - 0.75).abs() < 1e-6);
    }
}
