//! The ledger: which step trained which samples, in which generation, and the state it led to.
//!
//! An append-only file of JSON lines. Each line ends with a CRC-32 and is synced before its step counts as committed. A
//! coordinator appends `start` when it takes over and `end` when it stops; without `end` it is still running or its
//! process died. When no worker has the newest state any more, it appends `rewind`: later steps become void, but their
//! records stay, because a step that the same build repeats with the same recipe must reproduce its state hash. `gap`
//! marks steps whose records are lost. `result` ends training with the state of an earlier step.
//!
//! [`verify`] proves from the records alone that every sample was trained, or skipped, exactly once per epoch;
//! [`audit`] summarizes the history of the run.

mod audit;
mod file;
mod gap;
mod history;
mod lines;
mod measured;
mod proof;
mod provenance;
mod samples;
mod skipped;
mod verify;

pub use audit::{Audit, Unproven, audit};
pub use file::{Ledger, LedgerError};
pub use gap::Gap;
pub use history::{BuildSteps, Span, TermEvent, TermHistory};
pub use lines::read_on;
pub use lines::{Tail, read};
pub use measured::{AnswerShares, Measured};
pub use proof::Proof;
pub use provenance::Provenance;
pub use samples::SampleSet;
pub use skipped::Skipped;
pub use verify::{StreamProof, Verified, verify};

use serde::{Deserialize, Serialize};

/// Name of the file in a run directory.
pub const LEDGER: &str = "ledger";

/// One line of the ledger.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Record {
    /// A coordinator took over the run.
    Start {
        /// Its term.
        #[serde(rename = "epoch")]
        term: u64,
        /// Hash of everything that determines the state after a step; empty when the state depends on something else
        /// too, such as the number of workers.
        recipe: String,
        /// Number of samples in the prepared set; 0 in records of older versions.
        #[serde(default)]
        samples: u64,
        /// Time in milliseconds since 1970; 0 in records of older versions.
        #[serde(default)]
        at_ms: u64,
        /// Version and source revision of coordinator and workers; empty in records of older versions.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        build: String,
    },
    /// A step was committed.
    Step(StepRecord),
    /// Steps after `to` are void; training continues from there.
    Rewind {
        /// Newest step that is still valid.
        to: u64,
    },
    /// Records of some steps are lost, and training continued without them.
    Gap(Gap),
    /// Training has ended, and the state after `step` is the result. Later steps are void.
    Result(RunResult),
    /// A worker delayed the others. This does not influence training.
    Slow {
        /// When, in milliseconds since 1970.
        at_ms: u64,
        /// Newest step of the measurement.
        step: u64,
        /// The worker's name.
        worker: String,
        /// Its seconds per token, relative to the median of the others.
        ratio: f64,
        /// Whether it was asked to leave.
        drained: bool,
    },
    /// A coordinator ended or abandoned the run.
    End {
        /// When, in milliseconds since 1970.
        at_ms: u64,
        /// Error code, if it ended early.
        code: Option<String>,
        /// The reason in one sentence.
        reason: String,
    },
}

/// The result of a run, if it is not the state after its last step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunResult {
    /// Its step.
    pub step: u64,
    /// Why training ended with this state, in one sentence.
    pub reason: String,
    /// Error code, if later states were not safe.
    pub code: Option<String>,
    /// When it was chosen, in milliseconds since 1970.
    pub at_ms: u64,
}

/// A committed step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepRecord {
    /// Number of the step, counted from 1.
    pub step: u64,
    /// Epoch of the step, counted from 0.
    pub data_epoch: u64,
    /// The generation that computed it: coordinator's term and number.
    pub generation: (u64, u64),
    /// Samples of the step, as indices into the prepared set.
    pub samples: SampleSet,
    /// Mean loss over the global batch; in a skipped step, over the micro-batches with a finite loss.
    pub loss: f64,
    /// Number of tokens in the means of all streams.
    pub loss_tokens: u64,
    /// Number of tokens in the step.
    pub tokens: u64,
    /// SHA-256 (hex) of the training state after it.
    pub state_sha256: String,
    /// Time of the commit in milliseconds since 1970; 0 in records of older versions.
    #[serde(default)]
    pub at_ms: u64,
    /// Why its update was not applied; the state is then that of the step before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<Skipped>,
    /// Values that were measured with the step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub measured: Vec<Measured>,
    /// What the step trained of other streams than the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<StreamRecord>,
}

/// The samples of one stream in a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRecord {
    /// Name of the stream.
    pub stream: String,
    /// Its own epoch, counted from 0.
    pub epoch: u64,
    /// Indices into the stream.
    pub samples: SampleSet,
    /// Number of samples in the whole stream.
    pub of: u64,
}

impl StepRecord {
    /// What a repetition of the step must reproduce.
    fn outcome(&self) -> String {
        let skipped = self.skipped.as_ref().map(|skipped| format!(" (skipped: {skipped})")).unwrap_or_default();
        format!("{}{skipped}", self.state_sha256)
    }
}
