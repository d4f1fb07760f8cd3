//! The state of the run that streams depend on.

use crate::membership::{Phase, State};
use ballast_proto::v1::Generation;

/// A summary of the membership's state for the streaming services.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct View {
    pub(crate) generation: Option<Generation>,
    pub(crate) recorded: u64,
    pub(crate) committed: u64,
    pub(crate) horizon: u64,
    /// Last step of the generation, and whether its state must be saved.
    pub(crate) boundary: (u64, bool),
    /// Last step of training.
    pub(crate) end_step: u64,
    pub(crate) over: bool,
}

impl View {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            generation: state.generation(),
            recorded: state.recorded(),
            committed: state.committed(),
            horizon: state.horizon(),
            boundary: state.boundary(),
            end_step: state.end_step(),
            over: matches!(state.phase(), Phase::Over(_)),
        }
    }

    /// Whether a generation has a step to train.
    pub(crate) fn trains(&self) -> bool {
        !self.over && self.generation.is_some() && self.committed < self.boundary.0
    }

    /// Whether a generation is still active.
    pub(crate) fn alive(&self, generation: Generation) -> bool {
        !self.over && self.generation == Some(generation)
    }
}
