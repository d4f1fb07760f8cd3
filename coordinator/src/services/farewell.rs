//! Answers workers that join after the end of a run, because they were restarted or waited for this coordinator.

use super::serve::{guarded, policy_and_acceptor};
use crate::{
    port::{
        limits::{self, Limits},
        listen,
    },
    report::{REPORT, Report},
    security::Security,
};
use ballast_common::{ErrorCode, Failure, exit};
use ballast_proto::v1::{
    CoordinatorMessage, Goodbye, JoinRequest, JoinResponse, RunPhase, StatusRequest, StatusResponse, StopRequest,
    StopResponse, WorkerMessage,
    admin_server::{Admin, AdminServer},
    membership_server::{Membership, MembershipServer},
};
use ballast_runfile::RunFile;
use std::{path::absolute, sync::Arc, time::Duration};
use tokio::{
    sync::{broadcast, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_stream::Empty;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

/// Time to send the last responses.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// A completed run, with the address at which workers look for its coordinator.
#[derive(Clone, Debug)]
pub struct Farewell {
    run: RunFile,
    build: String,
    reason: String,
}

impl Farewell {
    /// A run that ended for this reason. `build` is the version of this binary.
    #[must_use]
    pub fn new(run: RunFile, build: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { run, build: build.into(), reason: reason.into() }
    }

    /// Answers workers until `workers` have joined or the time is over. Returns their number.
    ///
    /// # Errors
    /// When it cannot listen on the address, or a file of `[security]` cannot be used.
    pub async fn say(self, workers: usize, patience: Duration) -> Result<usize, Failure> {
        let deadline = Instant::now() + patience;
        let Self { run, build, reason } = self;
        let listener = listen::listen(&run.cluster, &run.security).await?;
        let (security, limits) = (Security::load(&run.security)?, Limits::of(run.cluster.workers));
        let (told, mut count) = watch::channel(0);
        let status = status(&run);
        let goodbye = Goodbye { reason, exit_code: exit::DONE.into(), ..Goodbye::default() };
        let service = Arc::new(FarewellService { goodbye, build, status, told });
        // The run is over, so nobody receives its events.
        let (shutdown, (policy, acceptor)) =
            (CancellationToken::new(), policy_and_acceptor(security, limits, broadcast::channel(1).0));
        let (membership, admin) = (MembershipServer::from_arc(Arc::clone(&service)), AdminServer::from_arc(service));
        let routes = Routes::default()
            .add_service(membership.max_decoding_message_size(limits::MESSAGE))
            .add_service(admin.max_decoding_message_size(limits::MESSAGE));
        let served = guarded(policy).serve_with_incoming_shutdown(
            routes,
            acceptor.open(listener, shutdown.clone()),
            shutdown.clone().cancelled_owned(),
        );
        let server = tokio::spawn(served);
        let _ = timeout_at(deadline, count.wait_for(|told| *told >= workers)).await;
        shutdown.cancel();
        let _ = timeout(LAST_WORDS, server).await;
        let told = *count.borrow();
        Ok(told)
    }
}

/// The status from the report.
fn status(run: &RunFile) -> StatusResponse {
    let report = std::fs::read(run.run.dir.join(REPORT)).ok();
    let report: Option<Report> = report.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    StatusResponse {
        run_name: run.run.name.clone(),
        run_directory: absolute(&run.run.dir).unwrap_or_else(|_| run.run.dir.clone()).display().to_string(),
        phase: RunPhase::Over.into(),
        step: report.as_ref().map_or(0, |report| report.steps),
        total_steps: report.as_ref().map_or(0, |report| report.total_steps),
        loss: report.as_ref().and_then(|report| report.losses.last().copied()),
        // The checkpoint of the last step. After a stop it may be an older one, which the report does not contain.
        checkpoint: report.filter(|report| report.finished).map(|report| report.steps),
        workers_wanted: run.cluster.workers,
        ..StatusResponse::default()
    }
}

/// The service that answers.
struct FarewellService {
    goodbye: Goodbye,
    build: String,
    status: StatusResponse,
    /// Number of workers that were answered.
    told: watch::Sender<usize>,
}

#[tonic::async_trait]
impl Membership for FarewellService {
    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.told.send_modify(|told| *told += 1);
        let (build, goodbye) = (self.build.clone(), Some(self.goodbye.clone()));
        Ok(Response::new(JoinResponse { build, goodbye, ..JoinResponse::default() }))
    }

    type SessionStream = Empty<Result<CoordinatorMessage, Status>>;

    async fn session(&self, _: Request<Streaming<WorkerMessage>>) -> Result<Response<Self::SessionStream>, Status> {
        let message = "the run is over, and nobody is a member of it: join again";
        Err(Failure::new(ErrorCode::UnknownWorker, message).into())
    }
}

#[tonic::async_trait]
impl Admin for FarewellService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(self.status.clone()))
    }

    async fn stop(&self, _: Request<StopRequest>) -> Result<Response<StopResponse>, Status> {
        Ok(Response::new(StopResponse { requested: false }))
    }
}
