//! The event loop. It owns the membership, passes events to it, and carries out the resulting effects.

pub(crate) mod display;
pub(crate) mod final_stop;
pub(crate) mod finish;
pub(crate) mod records;
mod result;
pub(crate) mod settings;

use crate::{
    evaluation::{Next, Queue},
    membership::{self, Effect, Event, KnownStep, Level, MemberStatus, Outcome, Phase, State, WorkerId},
    messages::{
        command::{Admission, Command, Purpose, Session, TaskReply},
        progress::RunEvent,
        view::View,
    },
    outputs::{
        metrics::StepMetrics,
        recorder::{Entry, Recorder},
        task_results::Heading,
    },
    plan::blueprint::Blueprint,
    selection::Selection,
    site::Site,
};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{
    CoordinatorMessage, Generation, JoinRequest, Ready, TaskResult, coordinator_message::Message, task_result,
};
use ballast_storage::checkpoint::{Numerics, RunRecord};
use display::Display;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, interval},
};

/// Maximum number of step reports that are used from a ready message. Data is never sent further ahead.
const MOST_REPORTS: usize = 1100;

/// The state of the event loop.
pub(crate) struct Control {
    pub(crate) state: State,
    pub(crate) site: Site,
    pub(crate) blueprint: Arc<Blueprint>,
    pub(crate) record: RunRecord,
    pub(crate) recorder: Recorder,
    pub(crate) queue: Queue,
    pub(crate) view: watch::Sender<View>,
    pub(crate) display: Display,
    pub(crate) sessions: BTreeMap<WorkerId, Session>,
    /// Workers that wait for an evaluation task.
    pub(crate) waiting: Vec<(WorkerId, TaskReply)>,
    /// State hashes of all valid steps.
    pub(crate) hashes: BTreeMap<u64, Vec<u8>>,
    /// Step and directory of the newest checkpoint.
    pub(crate) checkpoint: Option<(u64, String)>,
    /// Measured values and checkpoints.
    pub(crate) selection: Selection,
    /// Whether training ends early because of the measured values.
    pub(crate) ends_early: bool,
    /// Metrics of steps that are not durable yet.
    pub(crate) in_flight: BTreeMap<u64, StepMetrics>,
    /// Known metrics of all valid steps.
    pub(crate) metrics: Vec<StepMetrics>,
    pub(crate) last_step_at: Instant,
    /// When the newest step became durable, or the coordinator started.
    pub(crate) committed_at: Instant,
    pub(crate) started_at: Instant,
}

/// The result of the event loop.
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    pub(crate) recorder: Recorder,
    pub(crate) queue: Queue,
    pub(crate) display: Display,
    pub(crate) workers: Vec<MemberStatus>,
    pub(crate) metrics: Vec<StepMetrics>,
    pub(crate) selection: Selection,
    /// Number of workers that may still try to join and do not know that the run is over.
    pub(crate) missed: usize,
}

impl Control {
    /// Runs until the end of the run, and until all workers have closed their sessions or had time to do so.
    pub(crate) async fn run(mut self, mut commands: mpsc::Receiver<Command>) -> Ended {
        let heartbeat = Duration::from_millis(self.blueprint.run.cluster.heartbeat_ms.max(1));
        let grace = Duration::from_millis(self.blueprint.run.cluster.lease_ms);
        let farewell = Duration::from_millis(self.blueprint.run.cluster.farewell_ms);
        let mut ticks = interval(heartbeat);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut over_at: Option<(Instant, Outcome, Vec<MemberStatus>)> = None;
        loop {
            if over_at.is_none()
                && let Phase::Over(outcome) = self.state.phase()
            {
                let ranked = self.state.members().filter(|m| m.rank.is_some()).collect();
                over_at = Some((Instant::now(), outcome.clone(), ranked));
            }
            if let Some((at, outcome, workers)) = &over_at
                && (self.sessions.is_empty() && !self.state.awaits_session() || at.elapsed() >= grace)
            {
                let since = at.duration_since(self.started_at).saturating_sub(farewell);
                let missed = self.state.missed_since(milliseconds(since)) + self.sessions.len();
                let (outcome, workers) = (outcome.clone(), workers.clone());
                self.sessions.values().for_each(|session| session.reader.cancel());
                let Self { recorder, queue, display, metrics, selection, .. } = self;
                return Ended { outcome, recorder, queue, display, workers, metrics, selection, missed };
            }
            tokio::select! {
                // Check leases regularly, even if many commands arrive.
                biased;
                _ = ticks.tick() => self.feed(Event::Tick),
                Some(command) = commands.recv() => self.handle(command),
            }
        }
    }

    fn handle(&mut self, command: Command) {
        // Heartbeats are frequent and never make a task available.
        let heartbeat = matches!(command, Command::Event(Event::Heartbeat { .. }));
        match command {
            Command::Event(event) => self.feed(event),
            Command::Ready(worker, ready) => {
                let known = self.known(&ready);
                self.feed(Event::Ready { worker, ready, known });
            }
            Command::Join(request, reply) => {
                let answer = self.feed_join(request);
                let _ = reply.send(answer);
            }
            Command::Open { worker, session, reply } => {
                let answer = self.open(worker, session);
                let _ = reply.send(answer);
            }
            Command::Closed(worker) => {
                self.sessions.remove(&worker);
                self.feed(Event::Disconnected { worker });
            }
            Command::RankInfo { worker, generation, reply } => {
                let _ = reply.send(self.state.rank_info(worker, generation));
            }
            Command::Upload { worker, generation, step, reply } => {
                let _ = reply.send(self.purpose(worker, generation, step));
            }
            Command::Awaited(reply) => {
                let _ = reply.send((self.committed_at.elapsed(), self.state.awaited(self.now())));
            }
            Command::StateOf(step, reply) => {
                let _ = reply.send(self.hashes.get(&step).cloned());
            }
            Command::Protected(saving, reply) => {
                let _ = reply.send(self.selection.protected(saving));
            }
            Command::CheckpointOf(step, reply) => {
                let newest = self.checkpoint.as_ref().filter(|(newest, _)| *newest == step);
                let _ = reply.send(newest.map(|(_, directory)| directory.clone()));
            }
            Command::Saved { step, directory, path } => {
                self.display.saved(step, path);
                self.selection.save(step, directory.clone());
                self.feed(Event::CheckpointSaved { step });
                if self.state.checkpoint() == Some(step) {
                    self.checkpoint = Some((step, directory));
                }
            }
            Command::NotSaved { step, reason } => {
                self.display.not_saved(step, reason);
                self.feed(Event::CheckpointFailed { step });
            }
            Command::Overdue { step, reason } => {
                self.display
                    .warn(format!("the checkpoint of step {step} is still not saved, training continues: {reason}"));
            }
            Command::CheckpointSkipped(worker, skipped) => self.checkpoint_skipped(worker, &skipped),
            Command::NextTask { worker, generation, reply } => match self.state.rank_info(worker, generation) {
                Ok(_) => self.waiting.push((worker, reply)),
                Err(failure) => drop(reply.send(Err(failure))),
            },
            Command::Result { worker, generation, task, result, reply } => {
                let answer = self.take_result(worker, generation, task, result);
                let _ = reply.send(answer);
            }
        }
        if !heartbeat {
            self.serve_waiting();
        }
    }

    fn known(&self, ready: &Ready) -> KnownStep {
        let Some(held) = &ready.held else { return KnownStep::default() };
        let planned = |step: u64| self.blueprint.totals(step).map(|totals| (step, totals));
        // There cannot be more useful reports than steps sent ahead.
        let reports = held.reports.iter().rev().take(MOST_REPORTS);
        KnownStep {
            state_sha256: self.hashes.get(&held.step).cloned(),
            planned: reports.filter_map(|report| planned(report.step)).collect(),
        }
    }

    /// Determines the purpose of an upload. A recorded state is also accepted from a worker whose generation has ended:
    /// its hash proves that it is valid.
    fn purpose(&self, worker: WorkerId, generation: Option<Generation>, step: u64) -> Result<Purpose, Failure> {
        match self.state.rank_info(worker, generation) {
            Ok(rank_info) if rank_info.hand_over && rank_info.start_step == step => Ok(Purpose::HandOver),
            Ok(rank_info) if rank_info.rank == 0 => Ok(Purpose::Checkpoint),
            Ok(rank_info) => {
                let message = format!("rank {} uploaded a state that nobody asked it for", rank_info.rank);
                Err(Failure::new(ErrorCode::BadMessage, message))
            }
            Err(failure) if failure.code == ErrorCode::StaleGeneration && generation.is_some() => {
                if self.hashes.contains_key(&step) { Ok(Purpose::Checkpoint) } else { Err(failure) }
            }
            Err(failure) => Err(failure),
        }
    }

    fn open(&mut self, worker: WorkerId, session: Session) -> Result<(), Failure> {
        if !self.state.is_member(worker) {
            let message = format!("worker {worker} is not a member of this run: join again");
            return Err(Failure::new(ErrorCode::UnknownWorker, message));
        }
        if self.sessions.contains_key(&worker) {
            let message = format!("worker {worker} has a session already");
            return Err(Failure::new(ErrorCode::BadMessage, message));
        }
        self.sessions.insert(worker, session);
        self.feed(Event::Connected { worker });
        Ok(())
    }

    fn take_result(
        &mut self,
        worker: WorkerId,
        generation: Option<Generation>,
        task: u64,
        result: task_result::Result,
    ) -> Result<(), Failure> {
        self.state.rank_info(worker, generation)?;
        let saved = TaskResult { task_id: task, result: Some(result.clone()), ..TaskResult::default() };
        if self.queue.report(worker, task, result)? {
            let state = self.hashes.last_key_value().map(|(_, hash)| hex::encode(hash)).unwrap_or_default();
            let heading =
                Heading { tasks: self.queue.sha256().to_owned(), state, build: self.blueprint.binary.build.clone() };
            self.recorder.write(Entry::TaskResult(Box::new((heading, saved))));
        }
        let (done, total) = self.queue.progress();
        self.display.emit(RunEvent::Evaluation { done, total });
        self.display.progress(|p| p.evaluation = (done, total));
        if self.queue.is_done() {
            self.feed(Event::EvaluationFinished);
        }
        Ok(())
    }

    /// Responds to workers that wait for a task, as far as possible.
    fn serve_waiting(&mut self) {
        for (worker, reply) in std::mem::take(&mut self.waiting) {
            // The tasks of a lost worker are available again, and it must not receive others.
            if reply.is_closed() || !self.state.is_member(worker) {
                continue;
            }
            let over = matches!(self.state.phase(), Phase::Over(_));
            match if over { Next::Done } else { self.queue.next(worker) } {
                Next::Wait => self.waiting.push((worker, reply)),
                next => {
                    if reply.send(Ok(next)).is_err() {
                        self.queue.requeue(worker);
                    }
                }
            }
        }
    }

    fn feed_join(&mut self, request: JoinRequest) -> Result<Admission, Failure> {
        let mut answer = Err(Failure::new(ErrorCode::Internal, "the join was not decided"));
        for effect in self.decide(Event::Join(request)) {
            match effect {
                Effect::Admit { worker } => answer = Ok(Admission::Member(worker)),
                Effect::TurnAway(goodbye) => answer = Ok(Admission::Over(goodbye)),
                Effect::Refuse(failure) => answer = Err(failure),
                other => self.carry_out(other),
            }
        }
        answer
    }

    pub(crate) fn feed(&mut self, event: Event) {
        let committed = match event {
            Event::Committed { step } => self.in_flight.remove(&step),
            _ => None,
        };
        for effect in self.decide(event) {
            self.carry_out(effect);
        }
        if let Some(metrics) = committed {
            self.committed_at = Instant::now();
            self.display.step(&metrics, self.blueprint.total_steps);
            self.measured(&metrics.measured);
            self.metrics.push(metrics);
        }
    }

    /// The time for the membership.
    fn now(&self) -> u64 {
        milliseconds(self.started_at.elapsed())
    }

    /// Passes an event to the membership and updates the display.
    fn decide(&mut self, event: Event) -> Vec<Effect> {
        let now = self.now();
        let (subject, generation) = (event.worker(), self.state.generation());
        let effects = membership::step(&mut self.state, event, now);
        self.display.transition(&self.state, subject, &effects);
        if self.state.generation() != generation {
            // The first step of a generation is measured from here.
            self.last_step_at = Instant::now();
        }
        self.view.send_if_modified(|view| {
            let next = View::of(&self.state);
            std::mem::replace(view, next) != next
        });
        effects
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Admit { .. } | Effect::Refuse(_) | Effect::TurnAway(_) | Effect::LeftOut { .. } => {}
            Effect::Send { worker, message } => self.send(worker, message),
            Effect::Dismiss { worker, failure } => {
                if let Some(session) = self.sessions.remove(&worker) {
                    if let Some(outbound) = session.outbound {
                        let _ = outbound.try_send(Err(failure.into()));
                    }
                    session.reader.cancel();
                }
            }
            Effect::RecordNumerics(numerics) => {
                let numerics = Numerics::new(numerics, &self.blueprint.binary.build);
                let changed = self.record.earlier_numerics.last().and_then(|earlier| earlier.changed(&numerics));
                changed.into_iter().for_each(|warning| self.display.warn(warning));
                self.record.numerics = Some(numerics);
                self.recorder.write(Entry::Run(self.record.clone()));
            }
            Effect::Persist(commit) => self.persist(commit),
            Effect::Rewind { to } => self.rewind(to),
            Effect::ChooseResult => self.choose_result(),
            Effect::Conclude { step } => self.conclude(step),
            Effect::Slow(slow) => self.slow(slow),
            Effect::Requeue { worker } => self.queue.requeue(worker),
            Effect::Evaluate => {
                let (done, total) = self.queue.progress();
                self.display.progress(|p| p.evaluation = (done, total));
            }
            Effect::Finish(outcome) => tracing::info!(exit_code = outcome.exit_code, "{}", outcome.reason),
            Effect::Note { level: Level::Info, reason } => tracing::info!("{reason}"),
            Effect::Note { level: Level::Warn, reason } => tracing::warn!("{reason}"),
        }
    }

    /// Sends a message to a worker. Workers receive few messages, so a full queue means that the worker no longer
    /// reads; its lease will expire.
    fn send(&mut self, worker: WorkerId, message: Message) {
        let Some(session) = self.sessions.get_mut(&worker) else { return };
        let last = matches!(message, Message::Goodbye(_));
        if let Some(outbound) = &session.outbound
            && outbound.try_send(Ok(CoordinatorMessage { message: Some(message) })).is_err()
        {
            tracing::warn!(worker, "a message could not be sent");
        }
        if last {
            session.outbound = None;
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
