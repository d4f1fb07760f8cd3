//! Micro-batches whose loss or gradient is not finite: reporting them, and creating them in tests.

use crate::WorkerError;
use crate::micro_batch::BetweenPasses;
use ballast_common::fault;
use ballast_kernels::{Backend, KernelError};
use ballast_proto::v1::{MicroBatch, NonFinite, StepShard};

/// Reports all micro-batches of a step, for when only their summed gradient is known not to be finite.
pub(crate) fn any_gradient(shard: &StepShard) -> Vec<NonFinite> {
    let of = |micro_batch| NonFinite { micro_batch, loss: false, gradient: true };
    (0..shard.step_micro_batches).map(of).collect()
}

/// The error of a step that may not be skipped. Names the first micro-batch, and its samples if it was this rank's.
pub(crate) fn error(shard: &StepShard, not_finite: &[NonFinite]) -> WorkerError {
    let first = not_finite.first().map_or(0, |first| first.micro_batch);
    let place = match shard.micro_batches.iter().find(|batch| batch.index == first) {
        Some(batch) => {
            let samples: Vec<String> = samples(batch).map(|sample| sample.to_string()).collect();
            format!("micro-batch {first} (samples {})", samples.join(", "))
        }
        None => format!("micro-batch {first} of another rank, whose samples the coordinator names"),
    };
    WorkerError::NonFinite { step: shard.step, place, micro_batches: not_finite.to_vec() }
}

/// The same when only the summed gradient is known not to be finite.
pub(crate) fn error_of_the_sum(shard: &StepShard) -> WorkerError {
    let place = "the sum of all micro-batches".into();
    WorkerError::NonFinite { step: shard.step, place, micro_batches: any_gradient(shard) }
}

/// NaNs that a test injects into a micro-batch. The test names samples, so the same micro-batches are affected for any number of ranks, and when a
/// step is recomputed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InjectedNan {
    loss: bool,
    gradient: bool,
}

impl InjectedNan {
    /// What to inject into this micro-batch.
    pub(crate) fn into_batch(batch: &MicroBatch) -> Self {
        let injected = |point| samples(batch).any(|sample| fault::poisons(point, sample));
        Self { loss: injected("loss"), gradient: injected("gradient") }
    }

    /// The summed loss, or NaN.
    pub(crate) fn loss(self, loss: f64) -> f64 {
        if self.loss { f64::NAN } else { loss }
    }
}

impl<B: Backend> BetweenPasses<B> for InjectedNan {
    /// Every gradient of the adapter is computed from this one.
    fn before_backward(
        &mut self,
        backend: &B,
        d_hidden: B::Activations,
        rows: usize,
        cols: usize,
    ) -> Result<B::Activations, KernelError> {
        if self.gradient { backend.upload_activations(&vec![f32::NAN; rows * cols], rows, cols) } else { Ok(d_hidden) }
    }
}

fn samples(batch: &MicroBatch) -> impl Iterator<Item = u64> {
    batch.sequences.iter().map(|sequence| sequence.sample)
}
