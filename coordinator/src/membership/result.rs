//! Ends training early, and returns to an earlier state if that is the result of the run.

use super::{Effect, Level, Phase, State, admission::note, member::MemberState};
use ballast_common::Failure;

/// The result of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChosenResult {
    /// Its step.
    pub step: u64,
    /// The error with which the run ends, if later states were not safe.
    pub failure: Option<Failure>,
}

impl State {
    /// Makes the first step whose data has not been sent the last one, because the data carries the request for a
    /// checkpoint.
    pub(super) fn end_early(&mut self, reason: &str, out: &mut Vec<Effect>) {
        let last = self.horizon() + 1;
        if self.is_over() || self.result.is_some() || last >= self.settings.total_steps {
            return;
        }
        out.push(note(Level::Info, format!("{reason}: training ends after step {last}")));
        self.settings.total_steps = last;
        self.advance_horizon();
    }

    /// Evaluates the state after the last step, or returns to an earlier one first.
    pub(super) fn result_chosen(&mut self, step: u64, failure: Option<Failure>, now: u64, out: &mut Vec<Effect>) {
        if self.phase != Phase::Training || self.result.is_some() || step > self.committed {
            return;
        }
        self.result = Some(ChosenResult { step, failure });
        if step == self.committed {
            self.conclude_training(out);
            return;
        }
        // The workers return from the generation, then start again from the checkpoint.
        (self.generation, self.phase) = (None, Phase::Gathering);
        self.gather(now, out);
    }

    /// Voids the steps after the result, once all workers have returned. Returns whether there were any.
    pub(super) fn return_to_result(&mut self, out: &mut Vec<Effect>) -> bool {
        let Some(step) = self.result.as_ref().map(|result| result.step).filter(|step| *step < self.recorded) else {
            return false;
        };
        out.push(note(Level::Info, format!("the state after step {step} is the result")));
        out.push(Effect::Conclude { step });
        self.settings.total_steps = step;
        (self.recorded, self.committed, self.horizon) = (step, step, step);
        self.checkpoint = Some(step);
        self.reports.clear();
        self.skipped.split_off(&(step + 1));
        let later = self.members.iter().filter(|(_, member)| member.idle() && member.step() > step);
        for worker in later.map(|(worker, _)| *worker).collect::<Vec<_>>() {
            self.members.change(worker, |member| member.state = MemberState::Idle(None));
        }
        self.rewinding = true;
        true
    }
}
