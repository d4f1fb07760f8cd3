//! The loop of the compute thread: executes one command after the other, away from the session's async runtime. It awaits instead of
//! blocking, so that a simulation can run it on its only thread.

use super::protocol::Event;
use ballast_common::{Coded, Failure, fault};
use ballast_engine::WorkerError;
use ballast_engine::collective::{AbortHandle, CollectiveError, NcclSetup, Peer, RingConfig, RingSetup};
use ballast_engine::progress::Progress;
use ballast_engine::trainer::StepOutcome;
use ballast_engine::training::Loader;
use ballast_engine::training::{CollectiveSetup, Engine, Export};
use ballast_proto::CommunicatorSecret;
use ballast_proto::v1::{
    CheckpointSkipped, Generation, GenerationFormed, HeldState, NonFiniteStep, Phase, Ready, RunSpec, StateSource,
    StepReport, StepShard, Transport, next_task_response::Task, task_result,
};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// How long training waits for room in the upload queue before it skips an optional checkpoint.
const CHECKPOINT_WAIT: Duration = Duration::from_millis(200);

/// A command to the compute thread.
pub(super) enum Command {
    /// Train a generation until its shards end.
    Train(Training),
    /// Run one evaluation task and send its result.
    Evaluate(Task, oneshot::Sender<task_result::Result>),
    /// Send the state in which this worker can join the next session.
    ReportReady(oneshot::Sender<Ready>),
}

/// Everything that training a generation needs.
pub(super) struct Training {
    pub(super) formed: GenerationFormed,
    pub(super) generation: Generation,
    /// Differs between starts of the same run.
    pub(super) run_id: String,
    /// The state that the generation starts from, where this worker does not have it. Closed when the generation ends.
    pub(super) state: oneshot::Receiver<Result<Downloaded, Failure>>,
    /// States to upload. Bounded, to limit the memory of the copies: one is being uploaded while one more waits.
    pub(super) snapshots: mpsc::Sender<Snapshot>,
    /// This rank's shards, in step order.
    pub(super) shards: mpsc::Receiver<StepShard>,
    /// The secret with which the ranks connect over NCCL, from rank 0. Closed when the generation ends.
    pub(super) communicator: Receiver<CommunicatorSecret>,
    /// Resolves when all ranks have the state that the generation starts from. Closed when the generation ends.
    pub(super) all_prepared: oneshot::Receiver<()>,
    pub(super) control: Control,
}

impl Training {
    /// Waits for the download of the state.
    async fn downloaded(&mut self) -> Result<Downloaded, WorkerError> {
        let over = || CollectiveError::Aborted("the download of its state ended".into());
        let ended = |_| self.control.abort.reason().unwrap_or_else(over);
        Ok((&mut self.state).await.map_err(ended)??)
    }
}

/// Stops a running generation from another thread.
#[derive(Clone, Debug)]
pub(super) struct Control {
    /// Ends it at once.
    pub(super) abort: AbortHandle,
    /// Cancelled by `abort`, for async code.
    aborted: CancellationToken,
    /// The generation ends after this step.
    last_step: Arc<AtomicU64>,
}

impl Control {
    pub(super) fn new() -> Self {
        let (abort, aborted) = (AbortHandle::new(), CancellationToken::new());
        let token = aborted.clone();
        abort.on_abort(move |_| token.cancel());
        Self { abort, aborted, last_step: Arc::new(AtomicU64::new(u64::MAX)) }
    }

    /// Ends the generation after `step`.
    pub(super) fn stop_after(&self, step: u64) {
        self.last_step.fetch_min(step, Ordering::Relaxed);
    }
}

/// A state to upload to the coordinator.
pub(super) struct Snapshot {
    pub(super) generation: Generation,
    pub(super) step: u64,
    pub(super) export: Export,
}

/// A state downloaded from the coordinator.
pub(super) struct Downloaded {
    /// Expected SHA-256 of the state after its files are imported.
    pub(super) state_sha256: Bytes,
    pub(super) files: Vec<(String, Bytes)>,
}

/// The compute thread's side of the channels of [`ComputeThread`](super::compute_thread::ComputeThread).
pub(super) struct ComputeLoop {
    pub(super) run: RunSpec,
    pub(super) progress: Progress,
    pub(super) events: mpsc::UnboundedSender<Event>,
    pub(super) commands: UnboundedReceiver<Command>,
    /// Dropped when the loop ends, also by a panic.
    pub(super) running: oneshot::Sender<()>,
}

/// The engine with the loaded base model, which stays from one generation to the next.
struct LoadedEngine {
    engine: Box<dyn Engine>,
    /// Description of the trained state, for the coordinator; `None` while the state is the initial one.
    held: Option<HeldState>,
}

/// Newest step reports that are kept for the next coordinator: more than the steps that a coordinator streams before it has recorded them.
const KEPT_REPORTS: usize = 64;

impl LoadedEngine {
    /// Records that a step was applied.
    fn record_step(&mut self, step: u64, state_sha256: Bytes, report: StepReport) {
        let mut reports = self.held.take().map(|held| held.reports).unwrap_or_default();
        if reports.len() >= KEPT_REPORTS {
            reports.remove(0);
        }
        reports.push(report);
        self.held = Some(HeldState { step, state_sha256, reports });
    }

    fn ready(&self, left: Option<Generation>) -> Ready {
        Ready { fingerprint: Some(self.engine.fingerprint().clone()), held: self.held.clone(), left }
    }
}

impl ComputeLoop {
    /// Loads the base model, then executes commands until their channel is closed.
    pub(super) async fn run(mut self, load: Loader) {
        self.progress.set_phase(Phase::Loading);
        let outcome = match load(&self.run, &self.progress) {
            Ok(engine) => {
                let mut loaded = LoadedEngine { engine, held: None };
                self.progress.set_phase(Phase::Waiting);
                self.emit(Event::Idle(loaded.ready(None)));
                self.execute_commands(&mut loaded).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = outcome {
            let failure = Failure::new(error.code(), error.to_string());
            let not_finite = match error {
                WorkerError::NonFinite { step, micro_batches, .. } => Some(NonFiniteStep { step, micro_batches }),
                _ => None,
            };
            self.emit(Event::Failed(failure, not_finite));
        }
        drop(self.running);
    }

    async fn execute_commands(&mut self, loaded: &mut LoadedEngine) -> Result<(), WorkerError> {
        while let Some(command) = self.commands.recv().await {
            match command {
                Command::Train(training) => {
                    let generation = training.generation;
                    self.train(loaded, training).await?;
                    self.progress.set_phase(Phase::Waiting);
                    self.emit(Event::Idle(loaded.ready(Some(generation))));
                }
                Command::Evaluate(task, reply) => {
                    self.progress.set_phase(Phase::Evaluate);
                    let result = loaded.engine.evaluate(&task)?;
                    // Nobody receives the result when the session is lost.
                    let _ = reply.send(result);
                }
                Command::ReportReady(reply) => {
                    let _ = reply.send(loaded.ready(None));
                }
            }
            self.progress.set_phase(Phase::Waiting);
        }
        Ok(())
    }

    /// Trains a generation until its last shard, an abort, or a failure of the collective.
    async fn train(&self, loaded: &mut LoadedEngine, mut training: Training) -> Result<(), WorkerError> {
        let generation = training.generation;
        let trained = self.prepare_and_train(loaded, &mut training).await;
        // Disconnecting is quick: in this phase, `ComputeThread::end` waits for it.
        self.progress.set_phase(Phase::Waiting);
        loaded.engine.disconnect();
        match trained {
            Err(WorkerError::Collective(CollectiveError::Aborted(reason))) => {
                tracing::info!(%generation, reason, "generation aborted");
                Ok(())
            }
            Err(WorkerError::Collective(error)) => {
                let unreached = error.unreached().and_then(|rank| u32::try_from(rank).ok());
                self.emit(Event::GenerationBroken { generation, reason: error.to_string(), unreached });
                Ok(())
            }
            other => other,
        }
    }

    async fn prepare_and_train(&self, loaded: &mut LoadedEngine, training: &mut Training) -> Result<(), WorkerError> {
        self.prepare(loaded, training).await?;
        self.connect(&mut *loaded.engine, training).await?;
        self.train_steps(loaded, training).await
    }

    async fn train_steps(&self, loaded: &mut LoadedEngine, training: &mut Training) -> Result<(), WorkerError> {
        loop {
            if loaded.engine.applied_step() >= training.control.last_step.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.progress.set_phase(Phase::Waiting);
            // The stream is closed when the generation is complete or aborted.
            let Some(shard) = training.shards.recv().await else { return Ok(()) };
            // Shards that arrived before an abort are obsolete.
            if let Some(aborted) = training.control.abort.reason() {
                return Err(aborted.into());
            }
            let outcome = loaded.engine.step(&shard).await?;
            fault::point("report", shard.step);
            let report = report(training.generation, shard.step, &outcome);
            let state_sha256 = report.state_sha256.clone();
            loaded.record_step(shard.step, state_sha256, report.clone());
            self.emit(Event::Stepped(report));
            if shard.checkpoint_after && training.formed.rank == 0 {
                self.upload(&*loaded.engine, training, shard.checkpoint_needed).await?;
            }
            if shard.last {
                return Ok(());
            }
        }
    }

    /// Puts the engine into the state that the generation starts from. Uploads that state if other ranks need it.
    async fn prepare(&self, loaded: &mut LoadedEngine, training: &mut Training) -> Result<(), WorkerError> {
        let (start, generation) = (training.formed.start_step, training.generation);
        match training.formed.state_source() {
            StateSource::Seed => {
                if self.run.initial_adapter_sha256.is_empty() {
                    loaded.engine.reset()?;
                } else {
                    loaded.engine.import_state(0, &training.downloaded().await?.files)?;
                }
                loaded.held = None;
            }
            StateSource::Checkpoint | StateSource::Peer => {
                let Downloaded { state_sha256, files } = training.downloaded().await?;
                // The import overwrites the trained state, even if it then fails.
                loaded.held = None;
                loaded.engine.import_state(start, &files)?;
                if *state_sha256 != loaded.engine.state_sha256()? {
                    let detail = format!("its files are intact, but the state after step {start} has another sha256");
                    return Err(WorkerError::State { file: "state from the coordinator".into(), detail });
                }
                loaded.held = Some(HeldState { step: start, state_sha256, reports: Vec::new() });
            }
            StateSource::Memory => {}
            StateSource::Unspecified => {
                return Err(WorkerError::RunSpec(format!("generation {generation}: no state to start from")));
            }
        }
        let applied = loaded.engine.applied_step();
        if applied != start {
            return Err(WorkerError::RunSpec(format!(
                "generation {generation} starts from step {start}, but this worker's state is of step {applied}"
            )));
        }
        if training.formed.hand_over { self.upload(&*loaded.engine, training, true).await } else { Ok(()) }
    }

    /// Queues the state for upload to the coordinator. When the store is too slow, a state that is not `needed` is skipped. Does
    /// nothing when the session is lost.
    async fn upload(&self, engine: &dyn Engine, training: &Training, needed: bool) -> Result<(), WorkerError> {
        let (generation, step) = (training.generation, engine.applied_step());
        // The queue may be full: then this waits for the uploads before it.
        self.progress.set_phase(Phase::Waiting);
        let place = tokio::select! {
            biased;
            place = training.snapshots.reserve() => place,
            // The upload before it may be blocked until this generation is aborted.
            () = training.control.aborted.cancelled() => {
                return Err(training.control.abort.reason().unwrap_or(CollectiveError::Broken).into());
            }
            () = tokio::time::sleep(CHECKPOINT_WAIT), if !needed => {
                self.emit(Event::CheckpointSkipped(CheckpointSkipped { generation: Some(generation), step }));
                return Ok(());
            }
        };
        if let Ok(place) = place {
            place.send(Snapshot { generation, step, export: engine.copy_state()? });
        }
        Ok(())
    }

    /// Connects to the other ranks.
    async fn connect(&self, engine: &mut dyn Engine, training: &mut Training) -> Result<(), WorkerError> {
        let (rank, world_size) = (training.formed.rank as usize, training.formed.world_size as usize);
        if world_size == 1 {
            return engine.connect(CollectiveSetup::SingleRank).await;
        }
        let timeouts = self.run.timeouts.as_ref().ok_or_else(|| WorkerError::RunSpec("timeouts are missing".into()))?;
        // Other ranks may still be downloading their state. Only the coordinator limits that time, as it sees every rank's progress.
        self.emit(Event::Prepared(training.generation));
        self.progress.set_phase(Phase::Reduce);
        let over = |_| training.control.abort.reason().unwrap_or(CollectiveError::Broken);
        (&mut training.all_prepared).await.map_err(over)?;
        let timeout = Duration::from_millis(timeouts.collective_ms);
        let abort = training.control.abort.clone();
        let setup = match training.formed.transport() {
            Transport::Tcp => {
                let (run_id, generation) = (training.run_id.clone(), training.generation);
                let next_address = training.formed.next_address.clone();
                let previous_address = training.formed.previous_address.clone();
                let lease = Duration::from_millis(timeouts.lease_ms);
                let config =
                    RingConfig { run_id, generation, rank, world_size, next_address, previous_address, timeout, lease };
                self.progress.set_phase(Phase::Reduce);
                CollectiveSetup::Ring(RingSetup { config, abort, progress: self.progress.clone() })
            }
            Transport::Nccl => {
                let id = self.communicator_id(engine, training, timeout)?;
                let progress = self.progress.clone();
                self.progress.set_phase(Phase::Reduce);
                CollectiveSetup::Nccl(NcclSetup { id, rank, world_size, timeout, abort, progress })
            }
            Transport::Unspecified => {
                let generation = training.generation;
                return Err(WorkerError::RunSpec(format!("generation {generation}: unknown transport")));
            }
        };
        engine.connect(setup).await
    }

    /// The secret with which the ranks connect. Rank 0 creates it and the coordinator forwards it; the other ranks wait for it, up to
    /// `timeout`.
    fn communicator_id(
        &self,
        engine: &dyn Engine,
        training: &Training,
        timeout: Duration,
    ) -> Result<CommunicatorSecret, WorkerError> {
        if training.formed.rank == 0 {
            // Not `Phase::Waiting`: the coordinator must notice if this hangs.
            self.progress.set_phase(Phase::Reduce);
            // The failure is local. This worker leaves the run, so that another becomes rank 0: in a new generation it would fail again.
            let id = engine.communicator_id().map_err(|error| Failure::new(error.code(), error.to_string()))?;
            self.emit(Event::CommunicatorCreated(id.clone().of(training.generation)));
            return Ok(id);
        }
        self.progress.set_phase(Phase::Waiting);
        training.communicator.recv_timeout(timeout).map_err(|error| {
            let failed = match error {
                RecvTimeoutError::Timeout => {
                    let peer = Peer { rank: 0, address: training.formed.first_address.clone() };
                    CollectiveError::NoCommunicatorId { peer, waited: timeout }
                }
                // The sender is dropped when the generation ends.
                RecvTimeoutError::Disconnected => training.control.abort.reason().unwrap_or(CollectiveError::Broken),
            };
            failed.into()
        })
    }

    /// Reports an event to the session, if there is one.
    fn emit(&self, event: Event) {
        let _ = self.events.send(event);
    }
}

fn report(generation: Generation, step: u64, outcome: &StepOutcome) -> StepReport {
    StepReport {
        generation: Some(generation),
        step,
        state_sha256: Bytes::copy_from_slice(&outcome.state_sha256),
        loss: outcome.loss,
        streams: outcome.streams.clone(),
        loss_tokens: outcome.loss_tokens,
        tokens: outcome.tokens,
        rank_tokens: outcome.rank_tokens,
        grad_norm: outcome.grad_norm,
        learning_rate: outcome.learning_rate,
        compute_seconds: outcome.compute_seconds,
        reduce_seconds: outcome.reduce_seconds,
        recomputed: outcome.recomputed,
        not_finite: outcome.not_finite.clone(),
        own_seconds: outcome.own_seconds,
        measured: outcome.measured.clone(),
    }
}
