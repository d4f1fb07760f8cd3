//! Gives tasks to workers without any training.
//!
//! These workers share no state, so they need no membership: each [`session`] takes one task at a time from the
//! [`queue`], and puts it back if its worker is lost. The port has the same rules as that of a run.

mod claim;
mod queue;
mod saved;
mod service;
mod session;

pub use saved::SavedResults;

use crate::{
    messages::progress::{EVENTS, RunEvent},
    plan::wire,
    port::{
        limits::{self, Limits},
        listen,
    },
    security::Security,
    services::serve::{guarded, policy_and_acceptor},
};
use ballast_basemodel::Architecture;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_proto::v1::{
    Goodbye, InferenceResult, InferenceSpec, InferenceTask, Lora, NumericsFingerprint, RunSpec,
    admin_server::AdminServer, inference_server::InferenceServer, membership_server::MembershipServer,
};
use ballast_runfile::RunFile;
use claim::Claim;
use queue::Queue;
use service::Service;
use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{broadcast, mpsc, watch},
    task::JoinHandle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// Number of results that wait to be saved.
const RESULTS: usize = 16;
/// Time to send the last messages.
const LAST_MESSAGES: Duration = Duration::from_secs(2);

/// The models, and who may compute with them.
#[derive(Debug)]
pub struct Settings {
    /// Of the run file, `[model]`, `[cluster]`, `[security]`, `train.isa` and the run's name and directory are used.
    pub run: RunFile,
    /// SHA-256 (hex) of the base model.
    pub model_sha256: String,
    /// Its architecture.
    pub architecture: Architecture,
    /// The adapter of the tuned model, with its parameters.
    pub adapter: Option<(Lora, Vec<f32>)>,
    /// Version and source revision of this binary.
    pub build: String,
    /// Whether the workers train afterwards. Then the run decides who is dismissed for computing other bits.
    pub before_training: bool,
}

impl Settings {
    fn spec(&self) -> InferenceSpec {
        let lora = self.adapter.as_ref().map(|(lora, _)| lora.clone());
        let settings = RunSpec { lora, ..wire::computation(&self.run, &self.model_sha256) };
        InferenceSpec { settings: Some(settings), parameters: self.parameters().len() as u64 }
    }

    fn parameters(&self) -> &[f32] {
        self.adapter.as_ref().map_or(&[], |(_, parameters)| parameters)
    }
}

/// What a [`TaskServer`] tells its caller.
#[derive(Debug)]
pub enum TaskEvent {
    /// The task with this id has its result.
    Result(usize, InferenceResult),
    /// Something to show to the user.
    Notice(RunEvent),
}

/// What all sessions share.
struct Shared {
    settings: Settings,
    limits: Limits,
    queue: Queue,
    results: mpsc::Sender<Result<TaskEvent, Failure>>,
    notices: broadcast::Sender<RunEvent>,
    /// The numerics of the first worker that was ready.
    numerics: OnceLock<NumericsFingerprint>,
    /// Names of the workers that take tasks.
    ready: watch::Sender<Vec<String>>,
    /// Set at the end.
    goodbye: watch::Sender<Option<Goodbye>>,
}

impl Shared {
    fn tell(&self, notice: RunEvent) {
        // There is no receiver after the end.
        let _ = self.notices.send(notice);
    }

    /// Ends the caller's wait for results.
    async fn fail(&self, failure: Failure) {
        let _ = self.results.send(Err(failure)).await;
    }

    /// Fails when no worker has been ready for `cluster.idle_ms`.
    async fn watch_idleness(self: Arc<Self>) {
        let (limit, mut ready) = (Duration::from_millis(self.settings.run.cluster.idle_ms), self.ready.subscribe());
        while !limit.is_zero() && ready.wait_for(Vec::is_empty).await.is_ok() {
            if timeout(limit, ready.changed()).await.is_err() {
                let message = format!("no worker has been ready for tasks for {limit:?}: look at the workers' logs");
                return self.fail(Failure::new(ErrorCode::NoWorkers, message)).await;
            }
        }
    }
}

/// A port at which workers get tasks.
pub struct TaskServer {
    address: SocketAddr,
    shared: Arc<Shared>,
    results: mpsc::Receiver<Result<TaskEvent, Failure>>,
    notices: broadcast::Receiver<RunEvent>,
    shutdown: CancellationToken,
    server: JoinHandle<Result<(), tonic::transport::Error>>,
    _claim: Option<Claim>,
}

impl TaskServer {
    /// Listens on `cluster.bind`.
    ///
    /// # Errors
    /// When it cannot or must not listen there, a file of `[security]` cannot be used, or the run directory is in use.
    pub async fn start(settings: Settings) -> Result<Self, Failure> {
        let RunFile { cluster, security: files, .. } = &settings.run;
        let (security, limits) = (Security::load(files)?, Limits::of(cluster.workers));
        let listener = listen::listen(cluster, files).await?;
        let unknown = |e| Failure::new(ErrorCode::BindFailed, format!("the address that was bound: {e}"));
        let address = listener.local_addr().map_err(unknown)?;
        let url = listen::url(address, security.tls.is_some());
        let claim = settings.before_training.then(|| Claim::take(&settings.run.run.dir, &url)).transpose()?;
        let ((results_in, results), (notices_in, notices)) = (mpsc::channel(RESULTS), broadcast::channel(EVENTS));
        let shared = Arc::new(Shared {
            settings,
            limits,
            queue: Queue::new(),
            results: results_in,
            notices: notices_in,
            numerics: OnceLock::new(),
            ready: watch::Sender::default(),
            goodbye: watch::Sender::default(),
        });
        shared.tell(RunEvent::Listening { address: address.to_string(), tls: security.tls.is_some() });
        let (policy, acceptor) = policy_and_acceptor(security, limits, shared.notices.clone());
        let (service, shutdown) = (Arc::new(Service::new(Arc::clone(&shared))), CancellationToken::new());
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_serving::<MembershipServer<Service>>().await;
        let routes = Routes::default()
            .add_service(health_service)
            .add_service(AdminServer::from_arc(Arc::clone(&service)).max_decoding_message_size(limits::MESSAGE))
            .add_service(MembershipServer::from_arc(Arc::clone(&service)).max_decoding_message_size(limits::MESSAGE))
            .add_service(InferenceServer::from_arc(service).max_decoding_message_size(limits::RESULT));
        let served = guarded(policy).serve_with_incoming_shutdown(
            routes,
            acceptor.open(listener, shutdown.clone()),
            shutdown.clone().cancelled_owned(),
        );
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(Arc::clone(&shared).watch_idleness()));
        Ok(Self { address, shared, results, notices, shutdown, server: tokio::spawn(served), _claim: claim })
    }

    /// The address for workers.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Adds a task. Its result comes once, with this id.
    pub fn submit(&self, id: usize, task: InferenceTask) {
        self.shared.queue.add(id, task);
    }

    /// Waits for the next event. None is lost if the wait is cancelled.
    ///
    /// # Errors
    /// When a task has failed too often, no worker comes, or an operator asks for a stop.
    pub async fn next(&mut self) -> Result<TaskEvent, Failure> {
        tokio::select! {
            biased;
            Ok(notice) = self.notices.recv() => Ok(TaskEvent::Notice(notice)),
            Some(result) = self.results.recv() => result,
            else => Err(Failure::new(ErrorCode::Internal, "the server of the tasks has ended")),
        }
    }

    /// Closes the port. The workers end, or with `await_successor` they join again at the same address.
    pub async fn close(mut self, await_successor: bool) {
        let (reason, exit_code) = ("all tasks are computed".into(), exit::DONE.into());
        self.shared.goodbye.send_replace(Some(Goodbye { reason, exit_code, await_successor, ..Goodbye::default() }));
        self.stop().await;
    }

    /// Closes the port after the calls that are under way. Workers without a goodbye try to join again.
    pub async fn stop(&mut self) {
        if self.shutdown.is_cancelled() {
            return;
        }
        self.shutdown.cancel();
        // A worker that does not read its last message notices that the connection is closed.
        let _ = timeout(LAST_MESSAGES, &mut self.server).await;
    }
}
