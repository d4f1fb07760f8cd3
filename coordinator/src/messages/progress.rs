//! Events and progress of a run for the user interface.

use crate::{membership::MemberStatus, report::Checkpoints};
use ballast_storage::ledger::{AnswerShares, Skipped};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Number of events that a slow receiver can lag behind.
pub(crate) const EVENTS: usize = 4096;

/// An event that is shown to the user.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum RunEvent {
    /// The coordinator accepts workers.
    Listening {
        /// Its address.
        address: String,
        /// Whether it uses TLS.
        tls: bool,
    },
    /// A worker was admitted.
    WorkerJoined {
        /// Its id.
        worker: u64,
        /// Its name.
        name: String,
    },
    /// A worker has loaded the base model.
    WorkerReady {
        /// Its id.
        worker: u64,
        /// Its name.
        name: String,
        /// Number of ready workers.
        ready: usize,
        /// Number of workers in the run.
        wanted: usize,
    },
    /// A generation starts to train.
    GenerationFormed {
        /// The generation as `term.number`.
        generation: String,
        /// Number of its workers.
        world_size: usize,
        /// Number of steps already done.
        start_step: u64,
    },
    /// A step was committed.
    Step {
        /// Number of the step, counted from 1.
        step: u64,
        /// Number of steps in the whole run.
        total_steps: u64,
        /// Mean loss over the global batch.
        loss: f64,
        /// Mean losses of the other streams than the task, by name.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        streams: BTreeMap<String, f64>,
        /// Number of tokens in these means.
        loss_tokens: u64,
        /// Number of tokens in the step.
        tokens: u64,
        /// Global gradient norm before clipping.
        grad_norm: f64,
        /// Learning rate.
        learning_rate: f64,
        /// Time since the previous step in seconds.
        seconds: f64,
        /// Number of times that the step was recomputed with smaller exponents.
        recomputed: u32,
        /// Whether its update was not applied. Then the loss only covers finite micro-batches, and there is no gradient
        /// norm.
        skipped: bool,
    },
    /// Values were measured during training.
    Measured {
        /// The step after which they were measured; 0 for the initial state.
        step: u64,
        /// Mean loss of the held-out rows in nats per token.
        heldout_loss: Option<f64>,
        /// Log-odds that an answer begins with a refusal, averaged over the prompts.
        refusal: Option<f64>,
        /// What the model answered.
        #[serde(flatten)]
        answers: AnswerShares,
    },
    /// The update of a step was not applied, because a loss or a gradient was not finite (`train.on_nonfinite = "skip"`).
    StepSkipped {
        /// Number of the step, counted from 1.
        step: u64,
        /// The micro-batches with the cause.
        #[serde(flatten)]
        skipped: Skipped,
    },
    /// A checkpoint was saved.
    Checkpoint {
        /// Number of steps applied.
        step: u64,
        /// Its location.
        path: PathBuf,
    },
    /// A checkpoint could not be saved, and training continues (`checkpoint.on_failure = "continue"`).
    CheckpointFailed {
        /// Its step.
        step: u64,
        /// The reason.
        reason: String,
    },
    /// An evaluation task is finished.
    Evaluation {
        /// Number of finished tasks.
        done: usize,
        /// Number of all tasks.
        total: usize,
    },
    /// A worker was asked to leave or stop and has left after a step.
    WorkerLeft {
        /// Its id.
        worker: u64,
        /// Its name.
        name: String,
        /// The reason.
        reason: String,
    },
    /// A worker was lost.
    WorkerLost {
        /// Its id.
        worker: u64,
        /// Its name.
        name: String,
        /// The reason.
        reason: String,
    },
    /// A worker delays the others (`cluster.on_slow_worker`).
    WorkerSlow {
        /// Its id.
        worker: u64,
        /// Its name.
        name: String,
        /// Newest step of the measurement.
        step: u64,
        /// Its time per token relative to the median of the others.
        ratio: f64,
        /// A sentence with all details.
        reason: String,
        /// Whether it was asked to leave.
        drained: bool,
    },
    /// No generation can form yet.
    Waiting {
        /// What is missing.
        reason: String,
    },
    /// A warning.
    Warning {
        /// Its text.
        message: String,
    },
    /// Training will end early because of a request.
    Stopping {
        /// The source of the request.
        reason: String,
    },
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunPhase {
    /// Workers join and load the model.
    #[default]
    Gathering,
    /// Workers train.
    Training,
    /// The tuned model is compared with its base model.
    Evaluating,
    /// The run has ended.
    Over,
}

/// The progress of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// The phase.
    pub phase: RunPhase,
    /// Newest durable step.
    pub step: u64,
    /// Step from which this process continued the run.
    pub start_step: u64,
    /// Number of steps in the whole run.
    pub total_steps: u64,
    /// Loss of the newest step.
    pub loss: Option<f64>,
    /// Tokens per second in the newest steps.
    pub tokens_per_second: Option<f64>,
    /// Seconds per step in the newest steps, to estimate the remaining time.
    pub seconds_per_step: Option<f64>,
    /// All admitted workers.
    pub workers: Vec<MemberStatus>,
    /// Number of workers in the run.
    pub workers_wanted: usize,
    /// Newest step with a durable checkpoint.
    pub checkpoint: Option<u64>,
    /// Why no generation forms; empty if none is needed.
    pub waiting: String,
    /// Checkpoints saved by this process.
    pub checkpoints: Checkpoints,
    /// Number of finished evaluation tasks and of all tasks.
    pub evaluation: (usize, usize),
    /// All warnings.
    pub warnings: Vec<String>,
}
