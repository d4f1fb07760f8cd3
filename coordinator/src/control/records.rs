//! Creates the records and metrics of committed steps, and voids them when the ledger goes back.

use super::Control;
use crate::{
    membership::{Commit, Event, SlowWorker, WorkerId},
    messages::progress::RunEvent,
    outputs::{metrics::StepMetrics, recorder::Entry},
    plan::{blueprint::Blueprint, steps::Step},
};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_data::streams::StreamPart;
use ballast_proto::v1::{self, CheckpointSkipped, NonFinite, NonFiniteStep};
use ballast_storage::ledger::{Measured, SampleSet, Skipped, StepRecord, StreamRecord};
use tokio::time::Instant;

impl Control {
    pub(crate) fn rewind(&mut self, to: u64) {
        let voided = self.forget_after(to);
        self.selection.rewind(to);
        self.recorder.write(Entry::Rewind { to });
        self.display.warn(format!(
            "no worker holds the newest state: the run goes back to step {to} and repeats {}; each must lead to the same state",
            counted(voided, "step")
        ));
    }

    /// Forgets void steps and returns their number.
    pub(crate) fn forget_after(&mut self, step: u64) -> usize {
        self.in_flight.clear();
        self.metrics.retain(|metrics| metrics.step <= step);
        self.hashes.split_off(&(step + 1)).len()
    }

    pub(crate) fn slow(&self, slow: SlowWorker) {
        tracing::warn!(step = slow.step, drained = slow.drained, "{slow}");
        self.display.emit(RunEvent::WorkerSlow {
            worker: slow.worker,
            name: slow.name.clone(),
            step: slow.step,
            ratio: slow.ratio,
            reason: slow.to_string(),
            drained: slow.drained,
        });
        self.recorder.write(Entry::Slow { at_ms: self.site.now_ms(), slow });
    }

    /// Handles a checkpoint that rank 0 skipped because the store is too slow. Messages of other workers are ignored.
    pub(crate) fn checkpoint_skipped(&mut self, worker: WorkerId, skipped: &CheckpointSkipped) {
        if self.state.rank_info(worker, skipped.generation).is_ok_and(|rank_info| rank_info.rank == 0) {
            let reason =
                "those before it are still on their way to the store, which does not keep up: raise checkpoint.every";
            self.display.not_saved(skipped.step, reason.to_owned());
        }
    }

    pub(crate) fn persist(&mut self, commit: Commit) {
        let Some(planned) = planned(&self.blueprint, &commit) else {
            let message = format!("the plan has a sample twice in step {}", commit.step);
            self.feed(Event::Failed(Failure::new(ErrorCode::Internal, message)));
            return;
        };
        let Planned { data_epoch, samples, skipped, streams } = planned;
        let losses = commit.streams.iter().filter(|of| of.loss.is_finite());
        let measured: Vec<Measured> = commit.measured.iter().map(|values| measured(&self.blueprint, values)).collect();
        let now = Instant::now();
        let seconds = now.duration_since(std::mem::replace(&mut self.last_step_at, now)).as_secs_f64();
        let metrics = StepMetrics {
            step: commit.step,
            epoch: data_epoch,
            generation: commit.generation.to_string(),
            loss: commit.loss,
            streams: losses.map(|of| (of.stream().name().to_owned(), of.loss)).collect(),
            loss_tokens: commit.loss_tokens,
            tokens: commit.tokens,
            grad_norm: commit.grad_norm,
            learning_rate: commit.learning_rate,
            seconds,
            compute_seconds: commit.compute_seconds,
            reduce_seconds: commit.reduce_seconds,
            recomputed: commit.recomputed,
            skipped: skipped.clone(),
            measured: measured.clone(),
        };
        let record = StepRecord {
            step: commit.step,
            data_epoch,
            generation: (commit.generation.epoch, commit.generation.number),
            samples,
            loss: commit.loss,
            loss_tokens: commit.loss_tokens,
            tokens: commit.tokens,
            state_sha256: hex::encode(&commit.state_sha256),
            at_ms: self.site.now_ms(),
            skipped,
            measured,
            streams,
        };
        self.hashes.insert(commit.step, commit.state_sha256);
        self.in_flight.insert(commit.step, metrics.clone());
        self.recorder.write(Entry::Step(record, metrics));
    }
}

/// Values that are not finite have no place in JSON and say nothing.
fn measured(blueprint: &Blueprint, values: &v1::Measured) -> Measured {
    let finite = |value: Option<f64>| value.filter(|value| value.is_finite());
    let answers = blueprint.interim.shares(&values.answers, &*blueprint.model.decode);
    Measured { step: values.step, heldout_loss: finite(values.heldout_loss), refusal: finite(values.refusal), answers }
}

/// Planned data of a committed step.
struct Planned {
    data_epoch: u64,
    samples: SampleSet,
    skipped: Option<Skipped>,
    streams: Vec<StreamRecord>,
}

/// The reason for ending the run because of a step that is not finite. It is the same whichever worker reports it.
/// `None` when there is no such step.
pub(crate) fn not_finite(blueprint: &Blueprint, given_up: &NonFiniteStep) -> Option<String> {
    let NonFiniteStep { step, micro_batches } = given_up;
    let samples = skipped(blueprint, &*blueprint.step(*step)?, micro_batches).filter(|s| !s.is_empty())?;
    Some(format!("step {step}: {samples}; lower train.learning_rate or look at these samples"))
}

/// The samples of micro-batches that are not finite; `None` when a sample occurs twice.
fn skipped(blueprint: &Blueprint, step: &Step, micro_batches: &[NonFinite]) -> Option<Skipped> {
    let of = |which: fn(&NonFinite) -> bool| {
        let batches = micro_batches.iter().filter(|m| which(m));
        let sequences =
            batches.filter_map(|m| step.micro_batch(m.micro_batch as usize)).flat_map(|(stream, samples)| {
                samples.iter().filter_map(move |index| blueprint.data.stream(stream).get(*index as usize))
            });
        SampleSet::new(sequences.map(|sequence| sequence.sample as u32))
    };
    Some(Skipped { loss: of(|m| m.loss)?, gradient: of(|m| m.gradient)? })
}

/// The planned data of a committed step; `None` when a sample occurs twice.
fn planned(blueprint: &Blueprint, commit: &Commit) -> Option<Planned> {
    let step = blueprint.step(commit.step)?;
    let skipped = match &commit.not_finite[..] {
        [] => None,
        micro_batches => Some(skipped(blueprint, &step, micro_batches)?),
    };
    let mut records = step.parts.iter().map(|StreamPart { stream, plan, .. }| {
        Some(StreamRecord {
            stream: stream.name().to_owned(),
            epoch: plan.epoch,
            samples: SampleSet::new(plan.micro_batches.iter().flatten().copied())?,
            of: blueprint.data.stream(*stream).len() as u64,
        })
    });
    let task = records.next()??;
    Some(Planned { data_epoch: task.epoch, samples: task.samples, skipped, streams: records.collect::<Option<_>>()? })
}
