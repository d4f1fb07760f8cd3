//! Plans the streams of a run, and derives sizes from the plan.

use super::inputs::RunData;
use ballast_basemodel::Architecture;
use ballast_common::counted;
use ballast_data::{
    plan::{CostModel, PlanSettings},
    streams::Streams,
};
use ballast_proto::{
    common_prefix,
    v1::{LargestMicroBatch, Stream},
};
use ballast_runfile::RunFile;

/// The plan of all streams.
pub(super) fn plan(run: &RunFile, architecture: &Architecture, data: &RunData) -> Streams {
    let lengths = |stream| -> Vec<u32> {
        let tokens = |index| data.sequences(stream, index).map(|sequence| sequence.token_ids.len()).sum::<usize>();
        (0..data.stream(stream).len() as u32).map(|index| u32::try_from(tokens(index)).unwrap_or(u32::MAX)).collect()
    };
    let settings = PlanSettings {
        epochs: run.train.epochs.into(),
        max_steps: run.train.max_steps,
        global_batch: run.train.global_batch,
        micro_batch_tokens: run.train.micro_batch_tokens,
        cost: CostModel::of(architecture),
    };
    let mut streams = Streams::new(run.run.seed, &lengths(Stream::Task), settings);
    streams.add(Stream::Replay, &lengths(Stream::Replay), Some(run.safety.replay_share));
    // Without any weight these rows would only change how the other gradients are rounded.
    if run.avoid.weight() > 0.0 {
        streams.add(Stream::Avoid, &lengths(Stream::Avoid), run.avoid.share);
    }
    streams
}

/// The largest sizes of a micro-batch of any stream.
pub(super) fn largest_micro_batch(streams: &Streams, data: &RunData) -> LargestMicroBatch {
    streams.plans().fold(LargestMicroBatch::default(), |largest, (stream, plan)| {
        // A rejected answer has the prompt of the chosen one.
        let common = common_prefix(data.stream(stream)) as u64;
        let [tokens, own_tokens, loss_tokens] = plan.most_in_a_micro_batch(|sample| {
            data.sequences(stream, sample).fold([0; 3], |[all, own, scored], sequence| {
                let tokens = sequence.token_ids.len() as u64;
                [all + tokens, own + tokens.saturating_sub(common), scored + sequence.loss_tokens()]
            })
        });
        LargestMicroBatch {
            tokens: largest.tokens.max(tokens),
            distinct_tokens: largest.distinct_tokens.max(common + own_tokens),
            loss_tokens: largest.loss_tokens.max(loss_tokens),
        }
    })
}

/// A warning if some workers will never have any data.
pub(super) fn idle_workers(run: &RunFile, streams: &Streams) -> Option<String> {
    let useful: usize = streams.plans().map(|(_, plan)| plan.useful_workers()).sum();
    (run.cluster.workers as usize > useful).then(|| {
        format!(
            "cluster.workers is {}, but no step has more than {}, so the other workers would have nothing to do; raise \
             train.global_batch or lower train.micro_batch_tokens to use them all",
            run.cluster.workers,
            counted(useful, "micro-batch")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_proto::v1::{Sequence, TokenRange};

    #[test]
    fn what_all_samples_begin_with_counts_once_in_the_largest_micro_batch() {
        let loss = |start, end| vec![TokenRange { start, end }];
        let sample = |ids: &[u32], loss| Sequence { sample: 0, token_ids: ids.to_vec(), loss, weights: Vec::new() };
        let samples = [
            sample(&[1, 2, 3, 4, 5], loss(4, 5)),
            sample(&[1, 2, 3, 5], loss(3, 4)),
            sample(&[1, 2, 4, 5, 6, 7, 8, 9], loss(3, 8)),
        ];
        let cost = CostModel { per_token: 1, per_pair: 0 };
        let settings = PlanSettings { epochs: 1, max_steps: None, global_batch: 3, micro_batch_tokens: 9, cost };
        let plan = Streams::new(0, &[5, 4, 8], settings);
        // The first two together, the last one alone.
        let expected = LargestMicroBatch { tokens: 9, distinct_tokens: 8, loss_tokens: 5 };
        assert_eq!(largest_micro_batch(&plan, &RunData { samples: samples.into(), ..RunData::default() }), expected);
        assert_eq!(
            largest_micro_batch(&Streams::new(0, &[], settings), &RunData::default()),
            LargestMicroBatch::default()
        );
    }
}
