//! The handle of the compute thread. The thread outlives the sessions, and keeps the base model and the training state between them.

use super::compute_loop::{Command, ComputeLoop};
use super::protocol::Event;
use ballast_common::{Blocking, ErrorCode, Failure};
use ballast_engine::progress::Progress;
use ballast_engine::training::Loader;
use ballast_proto::v1::{Phase, Ready, RunSpec};
use std::fmt::Display;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long the compute thread may take to disconnect from the other ranks and release the device. NCCL's own limit is shorter.
const DISCONNECT_LIMIT: Duration = Duration::from_secs(20);
/// How long the compute thread may make no progress before it is idle, when the run sets no limit.
const DEFAULT_IDLE_LIMIT: Duration = Duration::from_secs(60);

/// The failure of a compute thread that ended without reporting one. It can be retried: another process may succeed.
pub(super) fn panicked() -> Failure {
    Failure::new(ErrorCode::WorkerLost, "the compute thread panicked; the worker's log says where")
}

/// Handle of the running compute thread.
pub(super) struct ComputeThread {
    /// The run that it trains. A coordinator that takes over from another has the same run.
    pub(super) run: RunSpec,
    pub(super) commands: UnboundedSender<Command>,
    pub(super) events: UnboundedReceiver<Event>,
    pub(super) progress: Progress,
    /// Runs blocking work away from the compute thread and from the async runtime.
    pub(super) blocking: Blocking,
    /// Resolves when the thread has ended.
    ended: oneshot::Receiver<()>,
}

impl ComputeThread {
    /// Starts the thread, which first loads the base model.
    pub(super) fn start(run: RunSpec, load: Loader) -> Result<Self, Failure> {
        let cannot =
            |why: &dyn Display| Failure::new(ErrorCode::Internal, format!("the compute thread cannot start: {why}"));
        let (thread, compute_loop) = Self::with_loop(run, Blocking::Threads);
        // The loop awaits timers, which belong to the session's runtime.
        let session = Handle::try_current().map_err(|e| cannot(&e))?;
        let work = move || {
            let _timers = session.enter();
            futures::executor::block_on(compute_loop.run(load));
        };
        std::thread::Builder::new().name("compute".into()).spawn(work).map_err(|e| cannot(&e))?;
        Ok(thread)
    }

    /// The same without a thread: runs the loop as a task on the caller's thread.
    #[cfg(feature = "simulation")]
    pub(super) fn start_here(run: RunSpec, load: Loader, blocking: Blocking) -> Self {
        let (thread, compute_loop) = Self::with_loop(run, blocking);
        tokio::task::spawn_local(compute_loop.run(load));
        thread
    }

    fn with_loop(run: RunSpec, blocking: Blocking) -> (Self, ComputeLoop) {
        let progress = Progress::new();
        let (commands, received) = unbounded_channel();
        let (emitted, events) = unbounded_channel();
        let (running, ended) = oneshot::channel();
        let compute_loop =
            ComputeLoop { run: run.clone(), progress: progress.clone(), events: emitted, commands: received, running };
        (Self { run, commands, events, progress, blocking, ended }, compute_loop)
    }

    /// Waits until the thread has finished the work of a lost session. Returns what to report as ready in the next session.
    ///
    /// # Errors
    /// When the thread has failed or makes no progress: this process cannot continue.
    pub(super) async fn wait_until_idle(&mut self) -> Result<Ready, Failure> {
        let (reply, answer) = oneshot::channel();
        let limit = self.idle_limit();
        // If the thread has ended, `reply` is dropped, and `answer` says so.
        let _ = self.commands.send(Command::ReportReady(reply));
        tokio::pin!(answer);
        let mut seen = self.progress.heartbeat();
        loop {
            match timeout(limit, &mut answer).await {
                Ok(Ok(ready)) => {
                    // Events of the lost session are obsolete: `ready` describes the state that they led to.
                    while self.events.try_recv().is_ok() {}
                    return Ok(ready);
                }
                Ok(Err(_)) => return Err(self.failure()),
                // A step may take longer than the limit, as long as it makes progress.
                Err(_) if self.progress.heartbeat() != seen => seen = self.progress.heartbeat(),
                Err(_) => {
                    let message = format!("the computation made no progress for {} s", limit.as_secs());
                    return Err(Failure::new(ErrorCode::LeaseExpired, message));
                }
            }
        }
    }

    /// The run's limit for a phase without progress; loading has a longer one.
    fn idle_limit(&self) -> Duration {
        let timeouts = self.run.timeouts.as_ref();
        let loading = self.progress.heartbeat().phase() == Phase::Loading;
        let limit = timeouts.map(|t| Duration::from_millis(if loading { t.load_ms } else { t.progress_ms }));
        limit.filter(|limit| !limit.is_zero()).unwrap_or(DEFAULT_IDLE_LIMIT)
    }

    /// Why the thread has ended.
    fn failure(&mut self) -> Failure {
        while let Ok(event) = self.events.try_recv() {
            if let Event::Failed(failure, _) = event {
                return failure;
            }
        }
        panicked()
    }

    /// Ends the thread. Waits for it only where it is about to end: loading, a step or an evaluation cannot be interrupted, and their
    /// result is not needed any more.
    pub(super) async fn end(self) {
        let Self { commands, progress, ended, .. } = self;
        drop(commands);
        match progress.heartbeat().phase() {
            Phase::Loading | Phase::Compute | Phase::Apply | Phase::Evaluate => return,
            Phase::Unspecified | Phase::Waiting | Phase::Reduce => {}
        }
        if timeout(DISCONNECT_LIMIT, ended).await.is_err() {
            tracing::warn!(
                seconds = DISCONNECT_LIMIT.as_secs(),
                "the compute thread did not end in time; exiting without it"
            );
        }
    }
}
