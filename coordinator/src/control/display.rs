//! Converts changes of the membership to events and progress for the user interface.

use crate::{
    membership::{Effect, Phase, State, WorkerId},
    messages::progress::{Progress, RunEvent, RunPhase},
    outputs::metrics::StepMetrics,
    port::refusals::{Deduplicator, again},
    report::Checkpoints,
};
use ballast_common::ErrorCode;
use ballast_proto::v1::{Generation, coordinator_message::Message};
use std::{collections::VecDeque, path::PathBuf, time::Duration};
use tokio::{
    sync::{broadcast, watch},
    time::Instant,
};

/// Number of steps for the average speed.
const SPEED_WINDOW: usize = 20;

/// Publishes events and progress.
pub(crate) struct Display {
    events: broadcast::Sender<RunEvent>,
    progress: watch::Sender<Progress>,
    /// Duration and tokens of the newest steps.
    recent: VecDeque<(f64, u64)>,
    /// The generation that was last shown, and whether a stop request was.
    generation: Option<Generation>,
    stopping: bool,
    /// Refused workers of another build.
    refused: Deduplicator<String>,
    pub(crate) evaluation_began: Option<Instant>,
}

impl Display {
    pub(crate) fn new(events: broadcast::Sender<RunEvent>, progress: watch::Sender<Progress>) -> Self {
        let (recent, generation) = (VecDeque::new(), None);
        let refused = Deduplicator::default();
        Self { events, progress, recent, generation, stopping: false, refused, evaluation_began: None }
    }

    /// Publishes an event. There may be no receiver.
    pub(crate) fn emit(&self, event: RunEvent) {
        let _ = self.events.send(event);
    }

    pub(crate) fn progress(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
    }

    /// All warnings of this process.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.progress.borrow().warnings.clone()
    }

    pub(crate) fn warn(&self, message: String) {
        tracing::warn!("{message}");
        self.progress(|p| p.warnings.push(message.clone()));
        self.emit(RunEvent::Warning { message });
    }

    /// A checkpoint was saved.
    pub(crate) fn saved(&self, step: u64, path: PathBuf) {
        self.progress(|p| p.checkpoints.saved += 1);
        self.emit(RunEvent::Checkpoint { step, path });
    }

    /// A checkpoint could not be saved, and the run continues.
    pub(crate) fn not_saved(&self, step: u64, reason: String) {
        self.progress(|p| p.checkpoints.failed += 1);
        let failed = self.progress.borrow().checkpoints.failed;
        self.warn(format!(
            "the checkpoint of step {step} could not be saved ({failed} so far), training continues until the next: {reason}"
        ));
        self.emit(RunEvent::CheckpointFailed { step, reason });
    }

    /// Counts of checkpoints.
    pub(crate) fn checkpoints(&self) -> Checkpoints {
        self.progress.borrow().checkpoints
    }

    /// Time since the start of the evaluation.
    pub(crate) fn evaluation_time(&self) -> Option<Duration> {
        self.evaluation_began.map(|began| began.elapsed())
    }

    /// Publishes the changes of a transition: an event, possibly from the worker `subject`, had these `effects` and led
    /// to the state `after`.
    pub(crate) fn transition(&mut self, after: &State, subject: Option<WorkerId>, effects: &[Effect]) {
        let generation = after.generation();
        let regrouped = std::mem::replace(&mut self.generation, generation) != generation;
        // Other members only change together with the generation. Checking all of them at every event would take most
        // of the time in a large run.
        if let Some(worker) = subject {
            self.member(after, worker);
        }
        for effect in effects {
            match effect {
                Effect::Admit { worker } => self.member(after, *worker),
                // After a partial upgrade, this explains why workers are missing.
                Effect::Refuse(failure) if failure.code == ErrorCode::VersionMismatch => {
                    // A restarted worker has another number in its name.
                    let who = failure.message.replace(|c: char| c.is_ascii_digit(), "");
                    if let Some(times) = self.refused.times(who, Instant::now()) {
                        let message = format!("refused: {}{}", failure.message, again(times));
                        self.emit(RunEvent::Warning { message });
                    }
                }
                Effect::Slow(slow) => self.member(after, slow.worker),
                Effect::LeftOut { worker, reason } => {
                    self.member(after, *worker);
                    reason.iter().for_each(|reason| self.warn(reason.clone()));
                }
                Effect::Dismiss { worker, failure } => {
                    let reason = failure.message.clone();
                    self.gone(*worker, |worker, name| RunEvent::WorkerLost { worker, name, reason });
                }
                Effect::Send { worker, message: Message::Goodbye(goodbye) } if !after.is_member(*worker) => {
                    let reason = goodbye.reason.clone();
                    self.gone(*worker, |worker, name| RunEvent::WorkerLeft { worker, name, reason });
                }
                _ => {}
            }
        }
        if let Some(reason) = broken(after, effects) {
            self.emit(RunEvent::Warning { message: reason.to_owned() });
        }
        if regrouped {
            self.progress(|p| p.workers = after.members().collect());
        }
        if let Some(generation) = generation.filter(|_| regrouped) {
            let (world_size, start_step) = (after.world_size(), after.generation_start());
            self.emit(RunEvent::GenerationFormed { generation: generation.to_string(), world_size, start_step });
        }
        let waiting = (*self.progress.borrow().waiting != *after.waiting()).then(|| after.waiting().to_owned());
        if let Some(reason) = waiting.clone().filter(|reason| !reason.is_empty()) {
            self.emit(RunEvent::Waiting { reason });
        }
        if let Some(reason) = after.stopping()
            && !std::mem::replace(&mut self.stopping, true)
        {
            self.emit(RunEvent::Stopping { reason: reason.to_owned() });
        }
        self.progress.send_if_modified(|p| {
            let phase = phase(after);
            if phase == RunPhase::Evaluating && p.phase != phase {
                self.evaluation_began = Some(Instant::now());
            }
            let changed =
                waiting.is_some() || (p.phase, p.step, p.checkpoint) != (phase, after.committed(), after.checkpoint());
            (p.phase, p.step, p.checkpoint) = (phase, after.committed(), after.checkpoint());
            if let Some(waiting) = waiting {
                p.waiting = waiting;
            }
            changed
        });
        debug_assert!(after.members().eq(self.progress.borrow().workers.iter().cloned()), "not the members are shown");
    }

    /// Publishes the status of a worker that has joined or changed.
    fn member(&self, after: &State, worker: WorkerId) {
        let now = after.member(worker);
        self.progress.send_if_modified(|p| {
            let place = p.workers.binary_search_by_key(&worker, |member| member.worker);
            match (place, now) {
                (Err(place), Some(now)) => {
                    self.emit(RunEvent::WorkerJoined { worker, name: now.name.clone() });
                    p.workers.insert(place, now);
                }
                (Ok(place), Some(now)) if p.workers[place] != now => {
                    if now.ready && !p.workers[place].ready {
                        let (ready, wanted) = (after.ready_members(), p.workers_wanted);
                        self.emit(RunEvent::WorkerReady { worker, name: now.name.clone(), ready, wanted });
                    }
                    p.workers[place] = now;
                }
                _ => return false,
            }
            true
        });
    }

    /// Publishes that a worker has left.
    fn gone(&self, worker: WorkerId, event: impl FnOnce(u64, String) -> RunEvent) {
        self.progress.send_if_modified(|p| {
            let Ok(place) = p.workers.binary_search_by_key(&worker, |member| member.worker) else { return false };
            let name = p.workers.remove(place).name;
            // At the end of the run all workers leave.
            if p.phase != RunPhase::Over {
                self.emit(event(worker, name));
            }
            true
        });
    }

    /// A step was committed.
    pub(crate) fn step(&mut self, metrics: &StepMetrics, total_steps: u64) {
        self.recent.push_back((metrics.seconds, metrics.tokens));
        if self.recent.len() > SPEED_WINDOW {
            self.recent.pop_front();
        }
        let seconds: f64 = self.recent.iter().map(|(seconds, _)| seconds).sum();
        let tokens: u64 = self.recent.iter().map(|(_, tokens)| tokens).sum();
        if let Some(skipped) = metrics.skipped.clone() {
            tracing::warn!(step = metrics.step, "skipped: {skipped}");
            self.emit(RunEvent::StepSkipped { step: metrics.step, skipped });
        }
        self.progress(|p| {
            if metrics.skipped.is_none() {
                p.loss = Some(metrics.loss);
            }
            if seconds > 0.0 {
                p.tokens_per_second = Some(tokens as f64 / seconds);
                p.seconds_per_step = Some(seconds / self.recent.len() as f64);
            }
        });
        self.emit(RunEvent::Step {
            step: metrics.step,
            total_steps,
            loss: metrics.loss,
            streams: metrics.streams.clone(),
            loss_tokens: metrics.loss_tokens,
            tokens: metrics.tokens,
            grad_norm: metrics.grad_norm,
            learning_rate: metrics.learning_rate,
            seconds: metrics.seconds,
            recomputed: metrics.recomputed,
            skipped: metrics.skipped.is_some(),
        });
    }
}

fn phase(state: &State) -> RunPhase {
    match state.phase() {
        Phase::Gathering => RunPhase::Gathering,
        Phase::Training => RunPhase::Training,
        Phase::Evaluating => RunPhase::Evaluating,
        Phase::Over(_) => RunPhase::Over,
    }
}

/// Why a generation was aborted without losing a worker. Otherwise the lost worker, or the end of the run, is reported
/// instead.
fn broken<'a>(after: &State, effects: &'a [Effect]) -> Option<&'a str> {
    let lost = effects.iter().any(|effect| matches!(effect, Effect::Dismiss { .. }));
    if lost || matches!(after.phase(), Phase::Over(_)) {
        return None;
    }
    effects.iter().find_map(|effect| match effect {
        Effect::Send { message: Message::AbortGeneration(abort), .. } => Some(abort.reason.as_str()),
        _ => None,
    })
}
