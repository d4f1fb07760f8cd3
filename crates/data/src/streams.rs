//! Plans steps from several streams of samples.
//!
//! The task decides how many steps a run has, and its plan does not depend on the other streams. Each of these adds samples to every step, in
//! micro-batches of their own. It has its own order and its own epochs, and begins again when it is exhausted.

use crate::plan::{Plan, PlanSettings, StepPlan};
use ballast_proto::v1::Stream;

/// An odd number with evenly spread bits. Its multiples give each stream another seed.
const SEED_STRIDE: u64 = 0x9e37_79b9_7f4a_7c15;

/// The plans of all streams of a run.
#[derive(Debug)]
pub struct Streams {
    seed: u64,
    settings: PlanSettings,
    task: Plan,
    added: Vec<(Stream, Plan)>,
}

/// What one stream contributes to a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPart {
    /// The stream.
    pub stream: Stream,
    /// Its epoch, and its micro-batches as indices into the stream.
    pub plan: StepPlan,
    /// Estimated cost of each micro-batch.
    pub costs: Vec<u64>,
}

impl Streams {
    /// The task alone, with samples of these lengths.
    #[must_use]
    pub fn new(seed: u64, lengths: &[u32], settings: PlanSettings) -> Self {
        Self { seed, settings, task: Plan::new(seed, lengths, settings), added: Vec::new() }
    }

    /// Adds a stream, unless it is empty. Each step gets `share` times the global batch of its samples, rounded up; without a share, enough to
    /// finish an epoch within an epoch of the task.
    pub fn add(&mut self, stream: Stream, lengths: &[u32], share: Option<f64>) {
        if lengths.is_empty() {
            return;
        }
        let per_step = match share {
            // 0.07 * 100 is slightly more than 7.
            Some(share) => (share * f64::from(self.settings.global_batch) - 1e-9).ceil() as u64,
            None => (lengths.len() as u64).div_ceil(self.task.steps_per_epoch().max(1)),
        };
        let settings = PlanSettings {
            epochs: u64::MAX,
            max_steps: Some(self.total_steps()),
            global_batch: u32::try_from(per_step).unwrap_or(u32::MAX),
            ..self.settings
        };
        let seed = self.seed ^ SEED_STRIDE.wrapping_mul(stream as u64);
        self.added.push((stream, Plan::new(seed, lengths, settings)));
    }

    /// Number of steps in the whole run.
    #[must_use]
    pub fn total_steps(&self) -> u64 {
        self.task.total_steps()
    }

    /// The plan of each stream, the task's first.
    pub fn plans(&self) -> impl Iterator<Item = (Stream, &Plan)> {
        [(Stream::Task, &self.task)].into_iter().chain(self.added.iter().map(|(stream, plan)| (*stream, plan)))
    }

    /// The parts of the step with this number, the task's first; `None` outside of the run.
    #[must_use]
    pub fn step(&self, step: u64) -> Option<Vec<StreamPart>> {
        let part = |(stream, of): (Stream, &Plan)| {
            of.step(step).map(|plan| StreamPart { stream, costs: of.costs(&plan), plan })
        };
        self.plans().map(part).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::CostModel;

    const SETTINGS: PlanSettings = PlanSettings {
        epochs: 2,
        max_steps: None,
        global_batch: 100,
        micro_batch_tokens: 50,
        cost: CostModel { per_token: 1, per_pair: 0 },
    };

    #[test]
    fn added_streams_have_their_own_epochs_and_leave_the_task_as_it_is() {
        let mut streams = Streams::new(1, &[5; 300], SETTINGS);
        streams.add(Stream::Replay, &[5; 10], Some(0.07));
        streams.add(Stream::Avoid, &[5; 300], None);
        let alone = Plan::new(1, &[5; 300], SETTINGS);
        let mut sizes = Vec::new();
        for step in 1..=6 {
            let [task, replay, avoid] = &streams.step(step).unwrap()[..] else { panic!("three streams") };
            assert_eq!(Some(&task.plan), alone.step(step).as_ref());
            assert_eq!(avoid.plan.epoch, task.plan.epoch);
            assert_ne!(avoid.plan, task.plan, "another order");
            sizes.push((replay.plan.epoch, replay.plan.micro_batches.concat().len()));
        }
        assert_eq!(sizes, [(0, 7), (0, 3), (1, 7), (1, 3), (2, 7), (2, 3)]);
        assert_eq!(streams.step(7), None);
    }
}
