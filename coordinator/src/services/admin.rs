//! The Admin service: status of the run, and stop requests.

use crate::{
    control::final_stop::StopMarker,
    membership::{Event, MemberStatus, Stop},
    messages::{
        command::Command,
        event_loop::EventLoopHandle,
        progress::{Progress, RunPhase},
    },
};
use ballast_proto::v1::{
    self, StatusRequest, StatusResponse, StopRequest, StopResponse, WorkerStatus, admin_server::Admin,
};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

pub(super) struct AdminService {
    pub(super) run_name: String,
    /// Absolute, if possible.
    pub(super) run_directory: PathBuf,
    pub(super) event_loop: EventLoopHandle,
    pub(super) progress: watch::Receiver<Progress>,
    /// Whether this service has requested a stop, and a permanent one.
    pub(super) stopped: AtomicBool,
    pub(super) for_good: AtomicBool,
    /// Tells the next start that the run was stopped permanently.
    pub(super) marker: StopMarker,
}

impl AdminService {
    /// Whether training will end before the last planned step.
    fn stopping(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
            || self.event_loop.view.borrow().end_step < self.progress.borrow().total_steps
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let generation = self.event_loop.view.borrow().generation;
        let stopping = self.stopping();
        // After the end of the run there is no event loop to answer.
        let (since, waiting) = self.event_loop.ask(Command::Awaited).await.ok().unzip();
        let progress = self.progress.borrow();
        Ok(Response::new(StatusResponse {
            run_name: self.run_name.clone(),
            phase: phase(progress.phase).into(),
            step: progress.step,
            total_steps: progress.total_steps,
            loss: progress.loss,
            tokens_per_second: progress.tokens_per_second,
            checkpoint: progress.checkpoint,
            generation: generation.map(|generation| generation.to_string()).unwrap_or_default(),
            workers: progress.workers.iter().map(worker).collect(),
            workers_wanted: u32::try_from(progress.workers_wanted).unwrap_or(u32::MAX),
            stopping,
            run_directory: self.run_directory.display().to_string(),
            since_last_step_ms: since.and_then(|since| u64::try_from(since.as_millis()).ok()),
            waiting: waiting.unwrap_or_default(),
        }))
    }

    async fn stop(&self, request: Request<StopRequest>) -> Result<Response<StopResponse>, Status> {
        if request.into_inner().for_good {
            // Before anything else, so that no other process continues the run, whatever happens to this one.
            self.marker.make().await?;
            self.stopped.store(true, Ordering::Relaxed);
            let requested = !self.for_good.swap(true, Ordering::Relaxed);
            if requested {
                let reason = "`ballast stop --final`".to_owned();
                self.event_loop.tell(Command::Event(Event::StopRequested { reason, stop: Stop::Final })).await?;
            }
            return Ok(Response::new(StopResponse { requested }));
        }
        // A second request would stop at once, but the caller may only be repeating a call whose response was lost.
        let requested = !self.stopping() && !self.stopped.swap(true, Ordering::Relaxed);
        if requested {
            let reason = "`ballast stop`".to_owned();
            self.event_loop.tell(Command::Event(Event::StopRequested { reason, stop: Stop::Run })).await?;
        }
        Ok(Response::new(StopResponse { requested }))
    }
}

fn phase(phase: RunPhase) -> v1::RunPhase {
    match phase {
        RunPhase::Gathering => v1::RunPhase::Gathering,
        RunPhase::Training => v1::RunPhase::Training,
        RunPhase::Evaluating => v1::RunPhase::Evaluating,
        RunPhase::Over => v1::RunPhase::Over,
    }
}

fn worker(member: &MemberStatus) -> WorkerStatus {
    WorkerStatus {
        name: member.name.clone(),
        rank: member.rank.and_then(|rank| u32::try_from(rank).ok()),
        ready: member.ready,
        slow: member.slow,
        left_out: member.left_out,
    }
}
