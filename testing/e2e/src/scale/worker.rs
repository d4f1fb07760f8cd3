//! A simulated worker: it follows the protocol, and reports steps on command.

use anyhow::{Context, Result, bail, ensure};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::security::{Channel, Connector};
use ballast_proto::v1::{
    AddressTried, CoordinatorMessage, Generation, GenerationFormed, Heartbeat, HeldState, Hello, JoinRequest,
    NumericsFingerprint, Phase, Ready, RunSpec, ShardRequest, StateSource, StepReport, StepShard, WorkerMessage,
    coordinator_message::Message, data_client::DataClient, membership_client::MembershipClient, worker_message,
};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::future::pending;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

/// Commands to all workers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Commands {
    /// Whether the models count as loaded.
    pub(super) ready: bool,
    /// Steps up to this number count as computed when their shards have arrived.
    pub(super) computed: u64,
}

/// Events of a worker.
#[derive(Debug)]
pub(super) enum Event {
    /// Its session is open, on this connection. Cancelling `lost` disconnects it.
    Joined { worker: u64, channel: Channel, lost: CancellationToken },
    /// It has sent its ready message.
    Ready,
    /// It was told of a generation.
    Formed { world_size: u32 },
    /// It has received its shard of a step.
    Shard { step: u64 },
    /// It has reported a step.
    Reported { step: u64 },
}

/// An event with its time.
#[derive(Debug)]
pub(super) struct TimedEvent {
    pub(super) at: Instant,
    pub(super) event: Event,
}

/// Channels between a worker and the controller.
#[derive(Clone, Debug)]
pub(super) struct Channels {
    pub(super) commands: watch::Receiver<Commands>,
    pub(super) events: mpsc::UnboundedSender<TimedEvent>,
    /// Disconnects the worker.
    pub(super) lost: CancellationToken,
}

/// A worker with an open session.
pub(super) struct SimulatedWorker {
    worker: u64,
    run: RunSpec,
    channel: Channel,
    outbound: mpsc::Sender<WorkerMessage>,
    inbound: Streaming<CoordinatorMessage>,
    channels: Channels,
    ready: bool,
    generation: Option<Generation>,
    shards: Option<Streaming<StepShard>>,
    /// Shards of steps that are not reported yet.
    unreported: VecDeque<StepShard>,
    /// The last report, which determines the current state.
    held: Option<StepReport>,
}

impl SimulatedWorker {
    /// Joins the run and opens the session.
    pub(super) async fn join(number: usize, build: String, connector: &Connector, channels: Channels) -> Result<Self> {
        let channel = connector.connect().await?;
        let mut membership = MembershipClient::new(channel.clone());
        let request = JoinRequest {
            version: env!("CARGO_PKG_VERSION").into(),
            display_name: format!("w{number}"),
            // No other worker connects to this address.
            ring_address: format!("192.0.2.1:{}", 1 + number % 65_535),
            build,
        };
        let joined = membership.join(request).await.map_err(Failure::from)?.into_inner();
        let (outbound, messages) = mpsc::channel(8);
        let hello = worker_message::Message::Hello(Hello { worker_id: joined.worker_id });
        outbound.send(WorkerMessage { message: Some(hello) }).await?;
        let inbound = membership.session(ReceiverStream::new(messages)).await.map_err(Failure::from)?.into_inner();
        let run = joined.run.context("a join without a run")?;
        let worker = Self {
            worker: joined.worker_id,
            run,
            channel,
            outbound,
            inbound,
            channels,
            ready: false,
            generation: None,
            shards: None,
            unreported: VecDeque::new(),
            held: None,
        };
        let (channel, lost) = (worker.channel.clone(), worker.channels.lost.clone());
        worker.emit(Event::Joined { worker: worker.worker, channel, lost });
        Ok(worker)
    }

    /// Works until it is dismissed or disconnected.
    pub(super) async fn work(mut self) -> Result<()> {
        let timeouts = self.run.timeouts.as_ref().context("a run without timeouts")?;
        let mut heartbeats = interval(Duration::from_millis(timeouts.heartbeat_interval_ms.max(1)));
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (lost, mut commands) = (self.channels.lost.clone(), self.channels.commands.clone());
        loop {
            tokio::select! {
                () = lost.cancelled() => return Ok(()),
                message = self.inbound.message() => match message.map_err(Failure::from)?.and_then(|m| m.message) {
                    Some(Message::Goodbye(_)) => return Ok(()),
                    Some(message) => self.handle(message).await?,
                    None => bail!("worker {}: the session ended without a farewell", self.worker),
                },
                shard = next(&mut self.shards) => self.take(shard).await?,
                changed = commands.changed() => changed?,
                _ = heartbeats.tick() => self.send_heartbeat().await?,
            }
            let now = *commands.borrow_and_update();
            self.execute(now).await?;
        }
    }

    async fn handle(&mut self, message: Message) -> Result<()> {
        match message {
            Message::GenerationFormed(formed) => self.enter(formed).await,
            Message::AbortGeneration(abort) if abort.generation == self.generation => self.leave_generation().await,
            Message::TryAddress(other) => {
                let tried = AddressTried { worker_id: other.worker_id, error: String::new() };
                self.send(worker_message::Message::AddressTried(tried)).await
            }
            Message::AbortGeneration(_) | Message::StopAfter(_) => Ok(()),
            other => bail!("worker {} was not to hear {other:?}", self.worker),
        }
    }

    async fn enter(&mut self, formed: GenerationFormed) -> Result<()> {
        self.emit(Event::Formed { world_size: formed.world_size });
        let held = self.held.as_ref().map_or(0, |report| report.step);
        let source = formed.state_source();
        ensure!(
            formed.start_step == held && matches!(source, StateSource::Seed | StateSource::Memory) && !formed.hand_over,
            "worker {} holds step {held}, and is to start from step {} ({source:?})",
            self.worker,
            formed.start_step
        );
        self.generation = formed.generation;
        let request = ShardRequest { worker_id: self.worker, generation: formed.generation };
        match DataClient::new(self.channel.clone()).stream_shards(request).await.map_err(Failure::from) {
            Ok(shards) => self.shards = Some(shards.into_inner()),
            // The generation is already over, as the next message will say.
            Err(failure) if failure.code == ErrorCode::StaleGeneration => {}
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    async fn take(&mut self, shard: Result<Option<StepShard>, Failure>) -> Result<()> {
        match shard {
            Ok(Some(shard)) => {
                self.emit(Event::Shard { step: shard.step });
                self.unreported.push_back(shard);
            }
            Ok(None) => bail!("worker {}: the steps have come to an end", self.worker),
            Err(failure) if failure.code == ErrorCode::StaleGeneration => self.shards = None,
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    /// Executes commands: sends the ready message, and reports computed steps.
    async fn execute(&mut self, commands: Commands) -> Result<()> {
        if commands.ready && !self.ready {
            self.ready = true;
            self.send_ready(None).await?;
        }
        while let Some(shard) = self.unreported.pop_front_if(|shard| shard.step <= commands.computed) {
            let report = report(&shard);
            self.held = Some(report.clone());
            self.send(worker_message::Message::StepReport(report)).await?;
            self.emit(Event::Reported { step: shard.step });
        }
        Ok(())
    }

    async fn leave_generation(&mut self) -> Result<()> {
        self.shards = None;
        self.unreported.clear();
        let left = self.generation.take();
        self.send_ready(left).await
    }

    async fn send_ready(&self, left: Option<Generation>) -> Result<()> {
        let model = self.run.base_model.as_ref().context("a run without a model")?;
        let fingerprint = NumericsFingerprint {
            binary_sha256: "simulated".into(),
            backend: "cpu".into(),
            arithmetic: "none".into(),
            weights_sha256: model.sha256.clone(),
        };
        let held = self.held.clone().map(|report| HeldState {
            step: report.step,
            state_sha256: report.state_sha256.clone(),
            reports: vec![report],
        });
        self.send(worker_message::Message::Ready(Ready { fingerprint: Some(fingerprint), held, left })).await?;
        self.emit(Event::Ready);
        Ok(())
    }

    async fn send_heartbeat(&self) -> Result<()> {
        let (phase, progress) = match (self.ready, &self.held) {
            (false, _) => (Phase::Loading, 0),
            (true, held) => (Phase::Waiting, held.as_ref().map_or(0, |report| report.step)),
        };
        self.send(worker_message::Message::Heartbeat(Heartbeat { progress, phase: phase.into() })).await
    }

    async fn send(&self, message: worker_message::Message) -> Result<()> {
        let sent = self.outbound.send(WorkerMessage { message: Some(message) }).await;
        sent.with_context(|| format!("worker {} cannot reach the coordinator any more", self.worker))
    }

    /// Sends an event. If the receiver is gone, the measurement is over.
    fn emit(&self, event: Event) {
        let _ = self.channels.events.send(TimedEvent { at: Instant::now(), event });
    }
}

/// The next shard; waits forever if no stream is open.
async fn next(shards: &mut Option<Streaming<StepShard>>) -> Result<Option<StepShard>, Failure> {
    match shards {
        Some(shards) => shards.message().await.map_err(Failure::from),
        None => pending().await,
    }
}

/// The report of a step. The state hash depends only on the step number, so all ranks agree.
fn report(shard: &StepShard) -> StepReport {
    let sequences = shard.micro_batches.iter().flat_map(|micro_batch| &micro_batch.sequences);
    StepReport {
        streams: Vec::new(),
        generation: shard.generation,
        step: shard.step,
        state_sha256: Bytes::copy_from_slice(&Sha256::digest(shard.step.to_le_bytes())),
        loss: 1.0 / shard.step as f64,
        loss_tokens: shard.step_loss_tokens,
        tokens: shard.step_tokens,
        rank_tokens: sequences.map(|sequence| sequence.token_ids.len() as u64).sum(),
        grad_norm: 1.0,
        learning_rate: 1e-3,
        compute_seconds: 0.01,
        reduce_seconds: 0.01,
        recomputed: 0,
        not_finite: Vec::new(),
        own_seconds: 0.0,
        measured: Vec::new(),
    }
}
