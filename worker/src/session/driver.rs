//! The loop of one session: passes events to [`Protocol`] and executes the actions that it returns.

use super::compute_loop::{Command, Control, Training};
use super::compute_thread::{self, ComputeThread};
use super::connect::{Coordinator, Joined};
use super::endpoint::{self, AddressCheck};
use super::evaluation::evaluate_all;
use super::generation_streams::GenerationStreams;
use super::protocol::{Action, Ending, Event, Protocol};
use super::upload::upload_all;
use ballast_common::{Blocking, ErrorCode, Failure, exit};
use ballast_engine::progress::Progress;
use ballast_proto::CommunicatorSecret;
use ballast_proto::v1::coordinator_message::Message as FromCoordinator;
use ballast_proto::v1::worker_message::Message as ToCoordinator;
use ballast_proto::v1::{CoordinatorMessage, GenerationFormed, Hello, Ready, RunSpec, WorkerMessage};
use futures::{Stream, StreamExt};
use std::future::Future;
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// How long the last messages may take to reach the coordinator.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);
/// Delay before a task's failure is reported: the coordinator often ends the session at the same time, and with a better reason.
const FAILURE_GRACE: Duration = Duration::from_secs(2);
/// Interval of heartbeats when the run sets none.
const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(500);
/// Shards that are queued here. The coordinator decides how many steps ahead it sends them.
const QUEUED_SHARDS: usize = 4;

/// The worker's side of one session.
struct Driver {
    coordinator: Coordinator,
    worker_id: u64,
    run_id: String,
    /// Whether the run starts from an adapter.
    from_adapter: bool,
    outbound: UnboundedSender<WorkerMessage>,
    commands: UnboundedSender<Command>,
    /// Results of background tasks.
    events: UnboundedSender<Event>,
    snapshots: mpsc::Sender<super::compute_loop::Snapshot>,
    progress: Progress,
    blocking: Blocking,
    address_check: AddressCheck,
    /// Background tasks (heartbeats, uploads, the streams of a generation), cancelled when the session ends.
    tasks: JoinSet<()>,
    /// Handles of the current generation.
    running: Option<RunningGeneration>,
}

/// Handles of a generation. Dropping them ends whatever the compute thread awaits from them.
struct RunningGeneration {
    control: Control,
    /// Passes the secret with which the ranks connect over NCCL to the compute thread.
    communicator: Sender<CommunicatorSecret>,
    /// Tells the compute thread that all ranks have their state.
    all_prepared: Option<oneshot::Sender<()>>,
    /// The task that receives state and shards.
    streams: tokio::task::AbortHandle,
}

/// Runs one session from hello to goodbye. `ready` is the state that the compute thread has from an earlier session, if there was one.
pub(super) async fn run_session(
    joined: Joined,
    compute_thread: &mut ComputeThread,
    ready: Option<Ready>,
    address_check: &AddressCheck,
    terminated: &mut (impl Stream<Item = &'static str> + Unpin),
) -> Result<Ending, Failure> {
    let (outbound, messages) = mpsc::unbounded_channel();
    let (events, mut task_events) = mpsc::unbounded_channel();
    send(&outbound, ToCoordinator::Hello(Hello { worker_id: joined.worker_id }));
    let mut membership = joined.coordinator.membership();
    let mut inbound = match membership.session(UnboundedReceiverStream::new(messages)).await {
        Ok(inbound) => inbound.into_inner(),
        Err(status) => return Ok(Ending::Lost(status.into())),
    };

    let mut driver = Driver::start(joined, compute_thread, address_check.clone(), outbound, events);
    let mut protocol = Protocol::default();
    let mut first = ready.map(Event::Idle);
    loop {
        let event = match first.take() {
            Some(event) => event,
            None => tokio::select! {
                // Messages of the coordinator come first: they explain most other events.
                biased;
                message = inbound.message() => received(message),
                event = compute_thread.events.recv() => event.unwrap_or_else(|| Event::Failed(compute_thread::panicked(), None)),
                Some(event) = task_events.recv() => event,
                Some(signal) = terminated.next() => Event::Terminated(signal),
            },
        };
        let lost = matches!(event, Event::Lost(_));
        for action in protocol.on(event) {
            if let Some(ending) = driver.execute(action) {
                driver.stop_tasks().await;
                let run_failed = !lost && wait_for_close(&mut inbound).await;
                return Ok(match ending {
                    Ending::Failed(failure) if run_failed => Ending::RunFailed(failure),
                    ending => ending,
                });
            }
        }
    }
}

impl Driver {
    /// Starts heartbeats and uploads.
    fn start(
        joined: Joined,
        compute_thread: &ComputeThread,
        address_check: AddressCheck,
        outbound: UnboundedSender<WorkerMessage>,
        events: UnboundedSender<Event>,
    ) -> Self {
        let Joined { coordinator, worker_id, run } = joined;
        // One snapshot may wait while another is uploaded; a third would take too much memory.
        let (snapshots, queued) = mpsc::channel(1);
        let mut driver = Self {
            coordinator,
            worker_id,
            run_id: run.run_id.clone(),
            from_adapter: !run.initial_adapter_sha256.is_empty(),
            outbound,
            commands: compute_thread.commands.clone(),
            events,
            snapshots,
            progress: compute_thread.progress.clone(),
            blocking: compute_thread.blocking.clone(),
            address_check,
            tasks: JoinSet::new(),
            running: None,
        };
        let (progress, blocking) = (driver.progress.clone(), driver.blocking.clone());
        driver.tasks.spawn(heartbeats(driver.outbound.clone(), progress.clone(), interval(&run)));
        driver.spawn(upload_all(driver.coordinator.clone(), worker_id, queued, progress, blocking));
        driver
    }

    /// Ends the background tasks, which keep the session open.
    async fn stop_tasks(mut self) {
        self.tasks.shutdown().await;
    }

    /// Executes an action. Returns how the session ends, if the action ends it.
    fn execute(&mut self, action: Action) -> Option<Ending> {
        match action {
            Action::Send(message) => {
                if let ToCoordinator::Draining(draining) = &message {
                    tracing::info!(
                        reason = draining.reason,
                        "leaving at the next step boundary; a second signal ends this worker at once"
                    );
                }
                send(&self.outbound, message);
            }
            Action::Enter(formed) => self.enter(formed),
            Action::Abort { reason } => {
                if let Some(running) = self.running.take() {
                    running.control.abort.abort(&reason);
                    // Closes the channel of shards, which the compute thread may be awaiting.
                    running.streams.abort();
                }
            }
            Action::StopAfter(step) => {
                if let Some(running) = &self.running {
                    running.control.stop_after(step);
                }
            }
            Action::StartCollective => {
                if let Some(all_prepared) = self.running.as_mut().and_then(|running| running.all_prepared.take()) {
                    let _ = all_prepared.send(());
                }
            }
            Action::TryAddress(other) => {
                let (address_check, events) = (self.address_check.clone(), self.events.clone());
                self.spawn(async move {
                    let _ = events.send(Event::AddressTried(endpoint::try_address(&address_check, other).await));
                    Ok(())
                });
            }
            Action::Warn(message) => tracing::warn!("{message}"),
            Action::ConnectNccl(id) => {
                if let Some(running) = &self.running {
                    // Nobody receives it when the generation is over.
                    let _ = running.communicator.send(id);
                }
            }
            Action::Evaluate(generation) => {
                let (coordinator, commands) = (self.coordinator.clone(), self.commands.clone());
                self.spawn(evaluate_all(coordinator, self.worker_id, generation, commands));
            }
            Action::Ignore(message) => tracing::warn!("{message}"),
            Action::End(ending) => return Some(ending),
        }
        None
    }

    fn enter(&mut self, formed: GenerationFormed) {
        let Some(generation) = formed.generation else { return };
        let (rank, world_size, step) = (formed.rank, formed.world_size, formed.start_step);
        tracing::info!(%generation, rank, world_size, start_step = step, "generation formed");
        let control = Control::new();
        let (communicator, id) = std::sync::mpsc::channel();
        let (downloaded, state) = oneshot::channel();
        let (all_prepared, all_ranks_prepared) = oneshot::channel();
        let (shards, queued_shards) = mpsc::channel(QUEUED_SHARDS);
        let training = Training {
            formed: formed.clone(),
            generation,
            run_id: self.run_id.clone(),
            state,
            snapshots: self.snapshots.clone(),
            shards: queued_shards,
            communicator: id,
            all_prepared: all_ranks_prepared,
            control: control.clone(),
        };
        // If the compute thread has ended, an event has said why.
        let _ = self.commands.send(Command::Train(training));
        let streams = GenerationStreams {
            from_adapter: self.from_adapter,
            coordinator: self.coordinator.clone(),
            worker_id: self.worker_id,
            generation,
            progress: self.progress.clone(),
            blocking: self.blocking.clone(),
        };
        let streams = self.spawn(streams.run(formed, downloaded, shards));
        self.running = Some(RunningGeneration { control, communicator, all_prepared: Some(all_prepared), streams });
    }

    /// Runs a background task. Its failure ends the worker, unless it only says that the session or a generation is over.
    fn spawn(&mut self, task: impl Future<Output = Result<(), Failure>> + Send + 'static) -> tokio::task::AbortHandle {
        // A `JoinSet` keeps finished tasks until they are joined.
        while self.tasks.try_join_next().is_some() {}
        let events = self.events.clone();
        self.tasks.spawn(async move {
            if let Err(failure) = task.await {
                if failure.code == ErrorCode::StaleGeneration {
                    tracing::debug!(%failure, "the generation is over");
                    return;
                }
                tokio::time::sleep(FAILURE_GRACE).await;
                let lost = failure.code == ErrorCode::CoordinatorUnreachable;
                // Nobody receives the event when the session is over.
                let _ = events.send(if lost { Event::Lost(failure) } else { Event::Failed(failure, None) });
            }
        })
    }
}

/// Sends heartbeats until cancelled. The task does not run on the compute thread, so a long step does not delay them.
async fn heartbeats(outbound: UnboundedSender<WorkerMessage>, progress: Progress, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        send(&outbound, ToCoordinator::Heartbeat(progress.heartbeat()));
    }
}

fn interval(run: &RunSpec) -> Duration {
    let interval = run.timeouts.as_ref().map(|timeouts| Duration::from_millis(timeouts.heartbeat_interval_ms));
    interval.filter(|interval| !interval.is_zero()).unwrap_or(DEFAULT_HEARTBEAT)
}

/// Queues a message. When the session is lost the message is dropped: the loss arrives as an event.
fn send(outbound: &UnboundedSender<WorkerMessage>, message: ToCoordinator) {
    let _ = outbound.send(WorkerMessage { message: Some(message) });
}

fn received(message: Result<Option<CoordinatorMessage>, tonic::Status>) -> Event {
    match message {
        Ok(Some(message)) => Event::Received(message),
        Ok(None) => {
            let message = "the coordinator closed the session without a goodbye";
            Event::Lost(Failure::new(ErrorCode::CoordinatorUnreachable, message))
        }
        Err(status) => Event::Lost(status.into()),
    }
}

/// Waits until the coordinator has received the last messages, after which it closes its side. Returns whether it says that the run has
/// failed for all workers.
async fn wait_for_close(inbound: &mut Streaming<CoordinatorMessage>) -> bool {
    let mut run_failed = false;
    let closed = async {
        while let Ok(Some(CoordinatorMessage { message })) = inbound.message().await {
            run_failed |= matches!(message, Some(FromCoordinator::Goodbye(goodbye)) if goodbye.exit_code == u32::from(exit::FAILED));
        }
    };
    let _ = tokio::time::timeout(CLOSE_LIMIT, closed).await;
    run_failed
}
