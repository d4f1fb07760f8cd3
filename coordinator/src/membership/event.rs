//! Events for the membership, and the effects that it requests.

use super::{SlowWorker, WorkerId};
use ballast_common::{Failure, exit};
use ballast_proto::v1::{
    CommunicatorId, Generation, Goodbye, Heartbeat, JoinRequest, Measured, NonFinite, NumericsFingerprint, Ready,
    StepReport, StreamLoss, coordinator_message::Message,
};

use std::collections::BTreeMap;

/// An event.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A worker asks to join. The result is [`Effect::Admit`], [`Effect::Refuse`] or [`Effect::TurnAway`].
    Join(JoinRequest),
    /// An admitted worker opened its session.
    Connected {
        /// The worker.
        worker: WorkerId,
    },
    /// A worker can enter a generation.
    Ready {
        /// The worker.
        worker: WorkerId,
        /// Its message.
        ready: Ready,
        /// What is known about the step of its state.
        known: KnownStep,
    },
    /// A worker was asked to stop and wants to leave after a step.
    Draining {
        /// The worker.
        worker: WorkerId,
        /// The reason, as given by the worker.
        reason: String,
    },
    /// A worker reports its progress.
    Heartbeat {
        /// The worker.
        worker: WorkerId,
        /// Progress and phase.
        heartbeat: Heartbeat,
    },
    /// Rank 0 has created the id with which the ranks find each other.
    CommunicatorMade {
        /// The worker.
        worker: WorkerId,
        /// The id with its generation.
        id: CommunicatorId,
    },
    /// A rank has applied a step.
    StepReported {
        /// The worker.
        worker: WorkerId,
        /// The results.
        report: StepReport,
        /// The planned token counts; `None` when there is no such step.
        planned: Option<StepTotals>,
    },
    /// A rank cannot continue in its generation.
    GenerationFailed {
        /// The worker.
        worker: WorkerId,
        /// The generation.
        generation: Generation,
        /// The reason, as given by the worker.
        reason: String,
        /// The rank to which it could not connect, if that is the reason.
        unreached: Option<u32>,
    },
    /// A worker has tried to connect to another worker's ring address.
    AddressTried {
        /// The worker.
        worker: WorkerId,
        /// The worker with this address.
        of: WorkerId,
        /// The error; empty when it succeeded.
        error: String,
    },
    /// A rank has the initial state of its generation.
    Prepared {
        /// The worker.
        worker: WorkerId,
        /// The generation.
        generation: Generation,
    },
    /// A worker has sent an invalid message.
    Breach {
        /// The worker.
        worker: WorkerId,
        /// The error.
        failure: Failure,
    },
    /// A worker leaves.
    Leaving {
        /// The worker.
        worker: WorkerId,
        /// Its error; `None` if it leaves without one.
        failure: Option<Failure>,
    },
    /// A worker's session has ended.
    Disconnected {
        /// The worker.
        worker: WorkerId,
    },
    /// The record of a step is durable.
    Committed {
        /// The step.
        step: u64,
    },
    /// The ledger has recorded that all steps after `to` are void.
    Rewound {
        /// The step.
        to: u64,
    },
    /// A checkpoint is being saved. [`Event::CheckpointSaved`] or [`Event::CheckpointFailed`] follows.
    CheckpointBegun {
        /// The step.
        step: u64,
    },
    /// The checkpoint of a step is durable.
    CheckpointSaved {
        /// The step.
        step: u64,
    },
    /// A checkpoint could not be saved, and the run continues without it.
    CheckpointFailed {
        /// The step.
        step: u64,
    },
    /// All evaluation tasks have results.
    EvaluationFinished,
    /// Training should end early, with a checkpoint. Evaluation follows.
    TrainingEnded {
        /// Why.
        reason: String,
    },
    /// The state after this step is the result of the run. This answers [`Effect::ChooseResult`].
    ResultChosen {
        /// A step with a checkpoint.
        step: u64,
        /// The error with which the run ends, if later states were not safe.
        failure: Option<Failure>,
    },
    /// A user or a process manager has requested a stop.
    StopRequested {
        /// The source of the request, for the log.
        reason: String,
        /// What should happen to the run.
        stop: Stop,
    },
    /// The coordinator cannot continue, for example because storage failed.
    Failed(Failure),
    /// Sent at regular intervals.
    Tick,
}

impl Event {
    /// The worker that sent the event.
    #[must_use]
    pub fn worker(&self) -> Option<WorkerId> {
        match self {
            Self::Connected { worker }
            | Self::Ready { worker, .. }
            | Self::Draining { worker, .. }
            | Self::Heartbeat { worker, .. }
            | Self::CommunicatorMade { worker, .. }
            | Self::StepReported { worker, .. }
            | Self::GenerationFailed { worker, .. }
            | Self::AddressTried { worker, .. }
            | Self::Prepared { worker, .. }
            | Self::Breach { worker, .. }
            | Self::Leaving { worker, .. }
            | Self::Disconnected { worker } => Some(*worker),
            _ => None,
        }
    }
}

/// The scope of a requested stop. Of several requests the last one in this order applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    /// Only this coordinator ends. The workers keep their state and wait for the next one.
    Coordinator,
    /// The run is interrupted: all processes end and can be started again.
    Run,
    /// The run is ended permanently: no process should be started again.
    Final,
}

/// Planned counts of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepTotals {
    /// Number of tokens that bear loss.
    pub loss_tokens: u64,
    /// Number of all tokens.
    pub tokens: u64,
    /// Number of micro-batches.
    pub micro_batches: u32,
}

/// What is known about the steps in a worker's ready message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownStep {
    /// SHA-256 of the state after the worker's step, if the ledger has this step.
    pub state_sha256: Option<Vec<u8>>,
    /// Planned counts of the steps that it reports.
    pub planned: BTreeMap<u64, StepTotals>,
}

/// An action that the membership requests. Actions are carried out in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Admit a worker.
    Admit {
        /// Its new id.
        worker: WorkerId,
    },
    /// Refuse a join request.
    Refuse(Failure),
    /// Answer a join request: the run is over.
    TurnAway(Goodbye),
    /// Send a message to a worker.
    Send {
        /// The receiver.
        worker: WorkerId,
        /// The message.
        message: Message,
    },
    /// Close a worker's session with an error.
    Dismiss {
        /// The worker.
        worker: WorkerId,
        /// The error.
        failure: Failure,
    },
    /// Record the numerics of this run.
    RecordNumerics(NumericsFingerprint),
    /// Record a step in the ledger. [`Event::Committed`] follows.
    Persist(Commit),
    /// Record in the ledger that all steps after `to` are void. [`Event::Rewound`] follows.
    Rewind {
        /// Newest step that stays valid.
        to: u64,
    },
    /// Training is over: choose the state that becomes the result. [`Event::ResultChosen`] follows.
    ChooseResult,
    /// Record in the ledger that the state after `step` is the result. [`Event::Rewound`] follows.
    Conclude {
        /// The step.
        step: u64,
    },
    /// Make the evaluation tasks of a lost worker available again.
    Requeue {
        /// The lost worker.
        worker: WorkerId,
    },
    /// Report and record a worker that delays the others.
    Slow(SlowWorker),
    /// Report that a worker is excluded because of its connections, or included again.
    LeftOut {
        /// The worker.
        worker: WorkerId,
        /// The reason, and what to do; `None` when it is included again.
        reason: Option<String>,
    },
    /// Start to assign evaluation tasks.
    Evaluate,
    /// The run is over.
    Finish(Outcome),
    /// Write a log line.
    Note {
        /// Its level.
        level: Level,
        /// The decision and its reason.
        reason: String,
    },
}

/// Level of an [`Effect::Note`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Normal operation.
    Info,
    /// Something that a user may want to look into.
    Warn,
}

/// A step whose result all ranks agree on.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    /// The generation that computed it.
    pub generation: Generation,
    /// Number of the step, counted from 1.
    pub step: u64,
    /// SHA-256 of the state after it.
    pub state_sha256: Vec<u8>,
    /// Mean loss over the global batch; in a skipped step, over the micro-batches with a finite loss.
    pub loss: f64,
    /// Mean losses of the other streams than the task.
    pub streams: Vec<StreamLoss>,
    /// Number of tokens in these means.
    pub loss_tokens: u64,
    /// Number of tokens in the step.
    pub tokens: u64,
    /// Global gradient norm before clipping; 0 for a skipped step.
    pub grad_norm: f64,
    /// Learning rate of the step.
    pub learning_rate: f64,
    /// Longest computing time of a rank in seconds.
    pub compute_seconds: f64,
    /// Longest time of a rank in collectives, in seconds.
    pub reduce_seconds: f64,
    /// Number of times that the step was recomputed with smaller exponents.
    pub recomputed: u32,
    /// Micro-batches with a loss or gradient that was not finite, ascending. If there are any, the step was skipped.
    pub not_finite: Vec<NonFinite>,
    /// Values that were measured with the step.
    pub measured: Vec<Measured>,
}

/// How a run ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// Exit code for the process (see [`ballast_common::exit`]).
    pub exit_code: u8,
    /// The reason in one sentence.
    pub reason: String,
    /// The error; `None` when the run is complete or was stopped permanently.
    pub failure: Option<Failure>,
    /// The requested stop that ended it.
    pub stop: Option<Stop>,
}

impl Outcome {
    /// The message to workers.
    pub(crate) fn goodbye(&self) -> Goodbye {
        // The workers have done their part, whatever the state of the model.
        let exit_code = if self.exit_code == exit::UNSAFE { exit::DONE } else { self.exit_code };
        Goodbye {
            reason: self.reason.clone(),
            exit_code: exit_code.into(),
            error_code: String::new(),
            await_successor: self.stop == Some(Stop::Coordinator),
        }
    }
}
