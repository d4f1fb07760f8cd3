//! Handles lost workers, failures, requested stops, and the end of the run.

use super::{
    Effect, Level, Outcome, Phase, State, Stop, WorkerId,
    admission::note,
    member::Member,
    state::{ActiveGeneration, RequestedStop},
};
use ballast_common::{ErrorCode, Failure, exit};
use ballast_proto::v1::{AbortGeneration, Generation, Goodbye, StopAfter, coordinator_message::Message};

/// Number of consecutive generations that may fail without committing a step.
const MAX_FAILED_GENERATIONS: u32 = 16;

impl State {
    /// Removes a worker that broke the protocol.
    pub(super) fn misbehaved(&mut self, worker: WorkerId, what: &str, now: u64, out: &mut Vec<Effect>) {
        let failure = Failure::new(ErrorCode::BadMessage, format!("{} {what}", self.label(worker)));
        self.lose(worker, failure, now, out);
    }

    pub(super) fn generation_failed(
        &mut self,
        worker: WorkerId,
        generation: Generation,
        reason: &str,
        unreached: Option<u32>,
        now: u64,
        out: &mut Vec<Effect>,
    ) {
        let current = self.generation.as_ref().filter(|active| active.id == generation);
        if let Some(active) = current
            && self.phase == Phase::Training
        {
            let unreached = unreached.and_then(|rank| active.ranks.get(rank as usize)).copied();
            let message = format!("{} cannot go on in generation {generation}: {reason}", self.label(worker));
            out.push(note(Level::Warn, message.clone()));
            self.break_up(Failure::new(ErrorCode::CollectiveFailed, message), now, out);
            if let Some(unreached) = unreached.filter(|unreached| *unreached != worker) {
                self.not_found(unreached, worker, now, out);
            }
        }
    }

    /// A worker that fails is removed. If its error would occur on all workers, the run ends.
    pub(super) fn leaving(&mut self, worker: WorkerId, failure: Option<Failure>, now: u64, out: &mut Vec<Effect>) {
        let label = self.label(worker);
        let failure = match failure {
            None => Failure::new(ErrorCode::WorkerLost, format!("{label} left the run")),
            Some(failure) => Failure::new(failure.code, format!("{label} left the run: {}", failure.message)),
        };
        let engaged = self.members.get(&worker).is_some_and(Member::in_generation);
        if engaged && failure.code.exit_code() == exit::FAILED && self.meets_all(worker, failure.code) {
            self.members.remove(worker);
            // So that the worker and its user know that the whole run has ended.
            let (reason, exit_code) = (failure.message.clone(), exit::FAILED.into());
            let goodbye = Goodbye { reason, exit_code, ..Goodbye::default() };
            out.push(Effect::Send { worker, message: Message::Goodbye(goodbye) });
            out.push(Effect::Dismiss { worker, failure: failure.clone() });
            self.give_up(failure, out);
            return;
        }
        self.lose(worker, failure, now, out);
    }

    /// Whether the failure of one worker in a generation applies to all. Values that are not finite are the same on all
    /// workers. Other errors (memory, files, a device) may be specific to a machine, unless no other worker is left, or
    /// a second worker fails with the same error before the next step is committed.
    fn meets_all(&mut self, worker: WorkerId, code: ErrorCode) -> bool {
        let others = self.members.keys().any(|other| *other != worker);
        code == ErrorCode::NonFinite || !others || !self.failures.insert(code)
    }

    pub(super) fn disconnected(&mut self, worker: WorkerId, now: u64, out: &mut Vec<Effect>) {
        let message = format!("the connection of {} broke", self.label(worker));
        self.lose(worker, Failure::new(ErrorCode::WorkerLost, message), now, out);
    }

    /// Removes a worker. The others continue without it.
    pub(super) fn lose(&mut self, worker: WorkerId, failure: Failure, now: u64, out: &mut Vec<Effect>) {
        if !self.dismiss(worker, failure.clone(), out) || self.is_over() {
            return;
        }
        if failure.code.exit_code() == exit::RETRY {
            self.absence.lost(now);
        }
        let ranked = self.generation.as_ref().is_some_and(|g| g.rank_of(worker).is_some());
        match self.phase {
            Phase::Gathering => self.gather(now, out),
            Phase::Training if ranked => self.break_up(failure, now, out),
            Phase::Evaluating if ranked => {
                out.push(Effect::Requeue { worker });
                self.await_evaluators(now, out);
            }
            Phase::Training | Phase::Evaluating | Phase::Over(_) => {}
        }
    }

    /// Removes a worker without any consequences for the generation; returns whether it was a member.
    pub(super) fn dismiss(&mut self, worker: WorkerId, failure: Failure, out: &mut Vec<Effect>) -> bool {
        // A worker that is lost before it left as requested may return.
        self.cancel_expulsion(worker);
        if self.members.remove(worker).is_none() {
            return false;
        }
        if !self.is_over() {
            out.push(note(Level::Warn, failure.message.clone()));
        }
        out.push(Effect::Dismiss { worker, failure });
        true
    }

    /// Abandons the generation. Its remaining ranks return, and the next one forms from their states.
    pub(super) fn break_up(&mut self, failure: Failure, now: u64, out: &mut Vec<Effect>) {
        self.failed_generations += 1;
        if self.failed_generations >= MAX_FAILED_GENERATIONS {
            let message = format!(
                "{} generations in succession failed before their first step: {}",
                self.failed_generations, failure.message
            );
            self.give_up(Failure::new(failure.code, message), out);
            return;
        }
        self.abort_generation(&failure.message, out);
        // In another generation another worker may be the slowest.
        self.members.keys().copied().collect::<Vec<_>>().into_iter().for_each(|worker| self.cancel_expulsion(worker));
        (self.generation, self.phase) = (None, Phase::Gathering);
        self.reopen_numerics();
        // Gives the ranks time to return.
        self.members.all_moved(now);
        self.gather(now, out);
    }

    /// If no evaluating worker is left, others can take over: the last checkpoint has everything that is needed.
    pub(super) fn await_evaluators(&mut self, now: u64, out: &mut Vec<Effect>) {
        let ranked = |g: &ActiveGeneration| g.ranks.iter().any(|w| self.members.contains_key(w));
        if self.phase == Phase::Evaluating && !self.generation.as_ref().is_some_and(ranked) {
            (self.generation, self.phase) = (None, Phase::Gathering);
            self.gather(now, out);
        }
    }

    /// Ends the run while a generation is training.
    fn give_up(&mut self, failure: Failure, out: &mut Vec<Effect>) {
        self.abort_generation(&failure.message, out);
        self.fail(failure, out);
    }

    /// Notifies all ranks at once, so that none of them waits for its own timeout in a collective.
    fn abort_generation(&mut self, reason: &str, out: &mut Vec<Effect>) {
        if self.phase != Phase::Training {
            return;
        }
        let Some(active) = &self.generation else { return };
        for worker in active.ranks.iter().filter(|w| self.members.contains_key(w)) {
            let abort = AbortGeneration { generation: Some(active.id), reason: reason.to_owned() };
            out.push(Effect::Send { worker: *worker, message: Message::AbortGeneration(abort) });
        }
    }

    /// Ends the run with a failure. Even after a temporary failure a restart only makes sense if there is a checkpoint.
    pub(super) fn fail(&mut self, failure: Failure, out: &mut Vec<Effect>) {
        if !self.is_over() {
            let outcome = self.failed(failure);
            self.finish(outcome, out);
        }
    }

    fn failed(&self, failure: Failure) -> Outcome {
        let exit_code = match failure.code.exit_code() {
            exit::RETRY if self.checkpoint.is_none() => exit::FAILED,
            code => code,
        };
        let reason = match (exit_code, self.checkpoint) {
            (exit::RETRY, Some(step)) => {
                format!("{}; start the run again to resume from the checkpoint of step {step}", failure.message)
            }
            _ => failure.message.clone(),
        };
        Outcome { exit_code, reason, failure: Some(failure), stop: None }
    }

    /// Handles a request to stop. Training ends after a step whose data has not been sent yet, because the data carries
    /// the request for a checkpoint. A second request stops at once, unless it only makes the stop final.
    pub(super) fn stop_requested(&mut self, reason: &str, stop: Stop, out: &mut Vec<Effect>) {
        if let Some(requested) = self.stop.as_mut().filter(|before| before.stop < stop && stop == Stop::Final) {
            (requested.reason, requested.stop) = (reason.to_owned(), stop);
            return;
        }
        let stop = self.stop.as_ref().map_or(stop, |before| before.stop.max(stop));
        match self.phase {
            Phase::Training if self.stop.is_none() => {
                let step = (self.horizon() + 1).min(self.settings.total_steps);
                self.stop = Some(RequestedStop { reason: reason.to_owned(), last_step: step, stop });
                out.push(note(Level::Info, format!("{reason}: stopping after step {step}, with a checkpoint")));
                let Some(active) = &self.generation else { return };
                for worker in &active.ranks {
                    let stop = StopAfter { generation: Some(active.id), step };
                    out.push(Effect::Send { worker: *worker, message: Message::StopAfter(stop) });
                }
                self.conclude_training(out);
            }
            Phase::Training => {
                let message = format!("{reason}, again: stopped at once, in step {}", self.committed + 1);
                self.abort_generation(&message, out);
                let outcome = match stop {
                    Stop::Final => stopped(reason, stop, self.committed, self.checkpoint),
                    // Even without a checkpoint, because the workers keep their state for the next coordinator.
                    Stop::Coordinator => {
                        let failure = Some(Failure::new(ErrorCode::Interrupted, message.clone()));
                        Outcome { exit_code: exit::RETRY, reason: message, failure, stop: Some(stop) }
                    }
                    Stop::Run => {
                        Outcome { stop: Some(stop), ..self.failed(Failure::new(ErrorCode::Interrupted, message)) }
                    }
                };
                self.finish(outcome, out);
            }
            Phase::Gathering | Phase::Evaluating => {
                self.finish(stopped(reason, stop, self.committed, self.checkpoint), out);
            }
            Phase::Over(_) => {}
        }
    }

    /// Ends a run that is complete.
    pub(super) fn complete(&mut self, out: &mut Vec<Effect>) {
        let outcome = match self.result.as_ref().and_then(|result| result.failure.clone()) {
            Some(failure) => {
                let reason = format!("{}; the result is the checkpoint of step {}", failure.message, self.committed);
                let failure = Failure::new(failure.code, reason.clone());
                Outcome { exit_code: failure.code.exit_code(), reason, failure: Some(failure), stop: None }
            }
            None => {
                let reason = format!("the run is complete after step {}", self.committed);
                Outcome { exit_code: exit::DONE, reason, failure: None, stop: None }
            }
        };
        self.finish(outcome, out);
    }

    /// Ends the run and notifies all workers.
    pub(super) fn finish(&mut self, outcome: Outcome, out: &mut Vec<Effect>) {
        for worker in self.members.keys() {
            out.push(Effect::Send { worker: *worker, message: Message::Goodbye(outcome.goodbye()) });
        }
        let level = if outcome.exit_code == exit::DONE { Level::Info } else { Level::Warn };
        out.push(note(level, outcome.reason.clone()));
        out.push(Effect::Finish(outcome.clone()));
        self.phase = Phase::Over(outcome);
    }
}

/// The outcome of a requested stop, with the newest checkpoint.
pub(super) fn stopped(reason: &str, stop: Stop, step: u64, checkpoint: Option<u64>) -> Outcome {
    let behind = match checkpoint {
        None if step > 0 => ", of which there is no checkpoint yet".to_owned(),
        Some(saved) if saved < step => format!(", the newest checkpoint being of step {saved}"),
        _ => String::new(),
    };
    if stop == Stop::Final {
        let reason = format!("{reason}: stopped for good after step {step}{behind}");
        return Outcome { exit_code: exit::DONE, reason, failure: None, stop: Some(stop) };
    }
    let message = format!("{reason}: stopped as asked after step {step}{behind}; start the run again to resume");
    Outcome {
        exit_code: exit::RETRY,
        reason: message.clone(),
        failure: Some(Failure::new(ErrorCode::Interrupted, message)),
        stop: Some(stop),
    }
}
