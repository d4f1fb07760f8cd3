//! The membership: a pure state machine that decides about joins, leases, generations, commits and the end of the run.
//!
//! [`step`] takes the state, an event and the time, changes the state, and returns the effects to carry out. It has no
//! clock, no I/O and no randomness, and only iterates over ordered maps, so the same events always have the same
//! result. The event loop in `control` calls it and carries out the effects in order. Every decision has a
//! reason for the log. Frequent messages of all workers (heartbeats, step reports, returning from a generation) take a
//! time that does not depend on the number of workers.
//!
//! ```text
//!     +----------------- loss, join, leave ------------------+----------- nobody left ------------+
//!     v                                                      |                                    |
//! Gathering --enough ready, a state to start from--> Training --last step checkpointed--> Evaluating --all done--> Over
//!     |                                                 |                                    |
//!     +------------ stop, failure ----------------------+------------------------------------+-------------------> Over
//! ```
//!
//! A generation that loses a rank is aborted, and its other ranks return with the steps that they have applied. When a
//! worker joins or leaves, the generation ends after a step. The next one starts from the newest state that any worker
//! has. Only if no worker has the state of the newest recorded step, the ledger goes back to an available one. The same
//! happens at the end if an earlier state becomes the result of the run.

use ballast_common::Failure;

mod absence;
mod admission;
mod awaited;
mod boundary;
mod candidates;
mod communicator;
mod ending;
mod event;
mod formation;
mod gathering;
mod group;
mod held_steps;
mod invariants;
mod leaving;
mod liveness;
mod member;
mod members;
mod numerics;
mod reachability;
mod readiness;
mod result;
mod skipping;
mod slowness;
mod starting_state;
mod state;
mod testers;
mod training;

pub use event::{Commit, Effect, Event, KnownStep, Level, Outcome, StepTotals, Stop};
pub use invariants::{Trace, check};
pub use result::ChosenResult;
pub use slowness::{SlowPolicy, SlowWorker};
pub use state::{MemberStatus, Phase, RankInfo, Settings, State, WorkerId};

/// Handles `event` at the time `now_ms`, which must never decrease.
#[must_use]
pub fn step(state: &mut State, event: Event, now_ms: u64) -> Vec<Effect> {
    let mut effects = Vec::new();
    state.apply(event, now_ms, &mut effects);
    debug_assert_eq!(check(state), Ok(()));
    effects
}

impl State {
    fn apply(&mut self, event: Event, now: u64, out: &mut Vec<Effect>) {
        if let Some(worker) = event.worker() {
            // Messages of removed workers may still arrive; they are ignored.
            if !self.members.contains_key(&worker) {
                return;
            }
            if !matches!(event, Event::Disconnected { .. }) {
                self.members.heard(worker, now);
            }
        }
        match event {
            Event::Join(request) => self.join(request, now, out),
            Event::Connected { worker } => self.connected(worker, now, out),
            Event::Ready { worker, ready, known } => self.ready(worker, ready, &known, now, out),
            Event::Draining { worker, reason } => self.draining(worker, reason, now, out),
            Event::Heartbeat { worker, heartbeat } => self.heartbeat(worker, heartbeat, now),
            Event::CommunicatorMade { worker, id } => self.communicator_made(worker, id, now, out),
            Event::StepReported { worker, report, planned } => self.step_reported(worker, report, planned, now, out),
            Event::GenerationFailed { worker, generation, reason, unreached } => {
                self.generation_failed(worker, generation, &reason, unreached, now, out);
            }
            Event::AddressTried { worker, of, error } => self.address_tried(worker, of, &error, now, out),
            Event::Prepared { worker, generation } => self.prepared(worker, generation, now, out),
            Event::Breach { worker, failure } => {
                let message = format!("{} broke the protocol: {}", self.label(worker), failure.message);
                self.lose(worker, Failure::new(failure.code, message), now, out);
            }
            Event::Leaving { worker, failure } => self.leaving(worker, failure, now, out),
            Event::Disconnected { worker } => self.disconnected(worker, now, out),
            Event::Committed { step } => self.step_committed(step, now, out),
            Event::Rewound { .. } => self.rewound(now, out),
            Event::CheckpointBegun { step } => drop(self.saving.insert(step)),
            Event::CheckpointSaved { step } => self.checkpoint_saved(step, now, out),
            Event::CheckpointFailed { step } => self.checkpoint_failed(step, now, out),
            Event::TrainingEnded { reason } => self.end_early(&reason, out),
            Event::ResultChosen { step, failure } => self.result_chosen(step, failure, now, out),
            Event::EvaluationFinished => self.evaluation_finished(out),
            Event::StopRequested { reason, stop } => self.stop_requested(&reason, stop, out),
            Event::Failed(failure) => self.fail(failure, out),
            Event::Tick => self.tick(now, out),
        }
    }
}

#[cfg(test)]
mod tests;
