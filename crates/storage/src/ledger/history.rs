//! The history of a run: what each coordinator did, and which steps each generation trained.

use super::{Skipped, StepRecord};
use serde::{Deserialize, Serialize};

/// The history of one coordinator's term.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct TermHistory {
    /// The term's number.
    #[serde(rename = "epoch")]
    pub number: u64,
    /// Version and source revision of coordinator and workers; empty for older versions.
    pub build: String,
    /// The newest step at its start.
    pub from: u64,
    /// Number of steps that were voided.
    pub voided: u64,
    /// Events in order.
    pub events: Vec<TermEvent>,
    /// How the coordinator ended; `None` when its process died.
    pub ending: Option<String>,
    /// Error code, if it ended with an error.
    pub code: Option<String>,
    #[serde(skip)]
    pub(super) started_ms: u64,
    #[serde(skip)]
    pub(super) ended_ms: Option<u64>,
}

impl TermHistory {
    /// Adds a committed step.
    pub(super) fn add(&mut self, step: &StepRecord) {
        if let Some(skipped) = step.skipped.clone() {
            self.events.push(TermEvent::Skipped { step: step.step, skipped });
            return;
        }
        let extended = match self.events.last_mut() {
            Some(TermEvent::Trained(span)) => span.extend(step),
            _ => false,
        };
        if !extended {
            self.events.push(TermEvent::Trained(Span::new(step)));
        }
    }
}

/// Consecutive steps that one build trained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BuildSteps {
    /// Version and source revision; empty for older versions.
    pub build: String,
    /// Its first step.
    pub first_step: u64,
    /// Its last step.
    pub last_step: u64,
}

impl BuildSteps {
    /// Groups steps, given in order, by build.
    pub(super) fn all<'a>(steps: impl IntoIterator<Item = (u64, &'a str)>) -> Vec<Self> {
        let mut builds: Vec<Self> = Vec::new();
        for (step, build) in steps {
            match builds.last_mut() {
                Some(last) if last.build == build => last.last_step = step,
                _ => builds.push(Self { build: build.to_owned(), first_step: step, last_step: step }),
            }
        }
        builds
    }
}

/// An event in a coordinator's term.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum TermEvent {
    /// A generation committed steps, which may have been voided later.
    Trained(Span),
    /// A step was committed without applying its update.
    Skipped {
        /// The step.
        step: u64,
        /// Why.
        #[serde(flatten)]
        skipped: Skipped,
    },
    /// A worker delayed the others.
    SlowWorker {
        /// Its name.
        worker: String,
        /// Newest step of the measurement.
        step: u64,
        /// Its seconds per token, relative to the median of the others.
        ratio: f64,
        /// Whether it was asked to leave.
        drained: bool,
    },
    /// The records of some steps are lost, and training continued from a checkpoint.
    Unrecorded {
        /// The first step.
        first_step: u64,
        /// The last step.
        last_step: u64,
    },
    /// Training ended, and the state after this step is the result.
    Result {
        /// The step.
        step: u64,
        /// Number of later steps, which are void.
        voided: u64,
        /// Why training ended with this state.
        reason: String,
    },
    /// No worker had the newest state any more: the steps after `to` were voided.
    WentBack {
        /// Newest step that stayed valid.
        to: u64,
        /// Number of voided steps.
        voided: u64,
    },
}

/// Consecutive steps that one generation committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The generation as `term.number`.
    pub generation: String,
    /// Its first step.
    pub first_step: u64,
    /// Its last step.
    pub last_step: u64,
}

impl Span {
    /// Groups steps, given in order, by generation.
    pub fn all<'a>(steps: impl IntoIterator<Item = &'a StepRecord>) -> Vec<Self> {
        let mut spans: Vec<Self> = Vec::new();
        for step in steps {
            if !spans.last_mut().is_some_and(|span| span.extend(step)) {
                spans.push(Self::new(step));
            }
        }
        spans
    }

    fn new(step: &StepRecord) -> Self {
        Self { generation: generation(step), first_step: step.step, last_step: step.step }
    }

    /// Adds a step if it is of the same generation, and returns whether it is.
    fn extend(&mut self, step: &StepRecord) -> bool {
        let same = self.generation == generation(step);
        if same {
            self.last_step = step.step;
        }
        same
    }
}

fn generation(step: &StepRecord) -> String {
    format!("{}.{}", step.generation.0, step.generation.1)
}
