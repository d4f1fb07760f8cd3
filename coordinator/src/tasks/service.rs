//! The gRPC services of a port with tasks.

use super::{Shared, session};
use crate::{messages::progress::RunEvent, port::untrusted};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{
    CoordinatorMessage, InferenceOrder, InferenceReport, JoinRequest, JoinResponse, RunPhase, StatusRequest,
    StatusResponse, StopRequest, StopResponse, WorkerMessage, WorkerStatus, admin_server::Admin,
    inference_report::Report, inference_server::Inference, membership_server::Membership,
};
use std::path::absolute;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::mpsc;
use tokio_stream::{Empty, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};

/// Capacity of the queue of messages to one worker.
const OUTBOUND: usize = 2;

pub(super) struct Service {
    shared: Arc<Shared>,
    next_worker: AtomicU64,
}

impl Service {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, next_worker: AtomicU64::new(1) }
    }

    fn admit(&self, request: &JoinRequest) -> Result<(), Failure> {
        let (JoinRequest { display_name: name, build, .. }, own) = (request, &self.shared.settings.build);
        untrusted::check("a join", [&**name, &**build])?;
        if build == own {
            return Ok(());
        }
        let message =
            format!("worker {name:?} is ballast {build:?}, the coordinator is {own:?}: install the same build on both");
        self.shared.tell(RunEvent::Warning { message: message.clone() });
        Err(Failure::new(ErrorCode::VersionMismatch, message))
    }
}

#[tonic::async_trait]
impl Membership for Service {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.admit(request.get_ref())?;
        let (build, goodbye) = (self.shared.settings.build.clone(), self.shared.goodbye.borrow().clone());
        if goodbye.as_ref().is_some_and(|goodbye| goodbye.await_successor) {
            return Err(Failure::new(ErrorCode::CoordinatorUnreachable, "it prepares what follows its tasks").into());
        }
        Ok(Response::new(JoinResponse { build, inference: goodbye.is_none(), goodbye, ..JoinResponse::default() }))
    }

    type SessionStream = Empty<Result<CoordinatorMessage, Status>>;

    async fn session(&self, _: Request<Streaming<WorkerMessage>>) -> Result<Response<Self::SessionStream>, Status> {
        Err(Failure::new(ErrorCode::UnknownWorker, "nothing is trained here: join again").into())
    }
}

#[tonic::async_trait]
impl Inference for Service {
    type WorkStream = ReceiverStream<Result<InferenceOrder, Status>>;

    async fn work(&self, request: Request<Streaming<InferenceReport>>) -> Result<Response<Self::WorkStream>, Status> {
        let mut reports = request.into_inner();
        let Some(InferenceReport { report: Some(Report::Hello(hello)) }) = reports.message().await? else {
            return Err(Failure::new(ErrorCode::BadMessage, "a session begins with hello").into());
        };
        self.admit(&hello)?;
        let (worker, name) = (self.next_worker.fetch_add(1, Ordering::Relaxed), hello.display_name);
        self.shared.tell(RunEvent::WorkerJoined { worker, name: name.clone() });
        let (orders, outbound) = mpsc::channel(OUTBOUND);
        tokio::spawn(session::run(Arc::clone(&self.shared), name, reports, orders));
        Ok(Response::new(ReceiverStream::new(outbound)))
    }
}

#[tonic::async_trait]
impl Admin for Service {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let run = &self.shared.settings.run;
        let phase = if self.shared.settings.before_training { RunPhase::Gathering } else { RunPhase::Evaluating };
        let worker = |name: &String| WorkerStatus { name: name.clone(), ready: true, ..WorkerStatus::default() };
        Ok(Response::new(StatusResponse {
            run_name: run.run.name.clone(),
            run_directory: absolute(&run.run.dir).unwrap_or_else(|_| run.run.dir.clone()).display().to_string(),
            phase: phase.into(),
            workers: self.shared.ready.borrow().iter().map(worker).collect(),
            workers_wanted: run.cluster.workers,
            waiting: "the results of tasks on the model".into(),
            ..StatusResponse::default()
        }))
    }

    async fn stop(&self, request: Request<StopRequest>) -> Result<Response<StopResponse>, Status> {
        if request.get_ref().for_good {
            let message = "only a run that has begun to train can be stopped for good: stop without --final";
            return Err(Failure::new(ErrorCode::Usage, message).into());
        }
        let message = "`ballast stop`: stopped as asked; the same command continues with the tasks that are left";
        self.shared.fail(Failure::new(ErrorCode::Interrupted, message)).await;
        Ok(Response::new(StopResponse { requested: true }))
    }
}
