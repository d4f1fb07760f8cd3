//! A worker's session with the coordinator: join, load the base model, train one generation after the other, leave.
//!
//! [`connect`] joins the run. [`driver`] receives messages of the coordinator and events of the compute thread, and asks the state machine in
//! [`protocol`] what to do. [`compute_loop`] runs on a thread of its own and computes everything. [`generation_streams`], [`upload`] and
//! [`evaluation`] run beside it as background tasks. When a session is lost, the compute thread ([`compute_thread`]) keeps the base model and
//! the training state for the next one. Before a run, or without any, a coordinator may have tasks for [`inference`].

mod address;
mod compute_loop;
mod compute_thread;
mod connect;
mod driver;
mod endpoint;
mod evaluation;
mod generation_streams;
mod inference;
mod inference_thread;
mod protocol;
mod transfer;
mod upload;

use crate::signals::StopSignals;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_engine::training::{self, Loader};
use ballast_engine::{Device, LocalOverrides, WorkerError};
use ballast_proto::security::{ClientSecurity, Connector};
use ballast_proto::v1::{Goodbye, JoinRequest, RunSpec};
use compute_thread::ComputeThread;
use connect::{Admission, Joined};
use endpoint::WorkerEndpoint;
use futures::{Stream, StreamExt};
use protocol::Ending;
use std::ops::ControlFlow;
use std::time::Duration;

/// Options of a worker's command line. All other settings come from the coordinator.
#[derive(Clone, Debug)]
pub struct WorkerOptions {
    /// The coordinator's URL, `http://host:port` or `https://host:port`.
    pub coordinator: String,
    /// Certificates that the worker trusts, and its own certificate and token.
    pub security: ClientSecurity,
    /// Version and source revision of this binary. The coordinator must have the same.
    pub build: String,
    /// Display name; by default host and process id.
    pub name: Option<String>,
    /// `host:port` on which the ring listens; port 0 chooses a free one.
    pub ring_bind: String,
    /// Host, or `host:port`, under which other workers reach the ring; by default the bound address.
    pub ring_advertise: Option<String>,
    /// Source of the base model, instead of the run's.
    pub model: Option<String>,
    /// Device to compute on, instead of the run's.
    pub device: Option<Device>,
    /// Number of compute threads, instead of the run's; 0 for all cores.
    pub threads: Option<usize>,
    /// Memory of the machine in bytes. If there is plenty, a CPU answers prompts faster.
    pub memory: usize,
    /// Allow the ring to listen beyond loopback, although it has neither TLS nor tokens.
    pub insecure: bool,
    /// How long to retry joining at the start.
    pub connect_timeout: Duration,
    /// How long to keep the state and retry joining after the coordinator was lost; zero: do not join again.
    pub rejoin_timeout: Duration,
}

impl Default for WorkerOptions {
    fn default() -> Self {
        Self {
            coordinator: "http://127.0.0.1:7070".into(),
            security: ClientSecurity::default(),
            build: env!("CARGO_PKG_VERSION").into(),
            name: None,
            ring_bind: "127.0.0.1:0".into(),
            ring_advertise: None,
            model: None,
            device: None,
            threads: None,
            memory: 0,
            insecure: false,
            connect_timeout: Duration::from_secs(300),
            rejoin_timeout: Duration::from_secs(300),
        }
    }
}

/// The limit of `cluster.threads`.
const MAX_THREADS: usize = 4096;

/// Runs a worker until the coordinator ends its session. Returns the exit code for the process.
///
/// Blocks, and starts its own async runtime, so it must not be called from async code. After SIGTERM, SIGINT or another of [`StopSignals`] the
/// worker hands its state over at the next step boundary and returns [`exit::RETRY`]; after a second signal it returns at once.
///
/// # Errors
/// When the ring cannot listen, the coordinator cannot be reached, refuses the worker or is lost, or training fails on this worker.
pub fn run(options: WorkerOptions) -> Result<u8, WorkerError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("session")
        .enable_all()
        .build()
        .map_err(|e| WorkerError::Internal(format!("the async runtime cannot start: {e}")))?;
    let overrides = LocalOverrides {
        model: options.model.clone(),
        device: options.device,
        threads: options.threads,
        memory: options.memory,
        insecure: options.insecure,
    };
    if let Some(threads) = overrides.threads.filter(|threads| *threads > MAX_THREADS) {
        let message = format!("--threads {threads}: at most {MAX_THREADS} are allowed, 0 for all cores");
        return Err(Failure::new(ErrorCode::RunFileBadValue, message).into());
    }
    // Without this check the worker would fail only after it has joined.
    options.device.map_or(Ok(()), Device::check_build)?;
    let connector = Connector::new(&options.coordinator, &options.security)?;
    let (listener, ring_address) =
        address::listen(&options.ring_bind, options.ring_advertise.as_deref(), options.insecure)?;
    let of_loader = overrides.clone();
    let load: Loader = Box::new(move |run, progress| training::load(run, &of_loader, listener, progress));
    let endpoint = WorkerEndpoint {
        connector,
        build: options.build,
        name: options.name.unwrap_or_else(default_name),
        ring_address,
        address_check: endpoint::AddressCheck::default(),
        connect_timeout: options.connect_timeout,
        rejoin_timeout: options.rejoin_timeout,
    };
    let outcome = runtime.block_on(async {
        let signals = StopSignals::catch().map_err(|e| internal("signals cannot be caught", &e))?;
        let terminated = futures::stream::unfold(signals, async |mut signals| Some((signals.next().await, signals)));
        serve(endpoint, &overrides, |run| ComputeThread::start(run, load), terminated).await
    });
    // Do not wait for the compute thread: it may be in the middle of a step.
    runtime.shutdown_background();
    outcome
}

/// Takes part in one run, over as many sessions as it takes. `start` starts the compute thread once the run is known.
async fn serve(
    endpoint: WorkerEndpoint,
    overrides: &LocalOverrides,
    start: impl FnOnce(RunSpec) -> Result<ComputeThread, Failure>,
    terminated: impl Stream<Item = &'static str>,
) -> Result<u8, WorkerError> {
    let WorkerEndpoint { connector, build, name, ring_address, address_check, connect_timeout, rejoin_timeout } =
        endpoint;
    let request = JoinRequest { version: env!("CARGO_PKG_VERSION").into(), display_name: name, ring_address, build };
    let mut terminated = Box::pin(terminated);
    let first = Box::pin(inference::until_training(&connector, &request, overrides, connect_timeout, rejoin_timeout));
    let mut joined = match join(first, &mut terminated).await? {
        ControlFlow::Continue(joined) => joined,
        ControlFlow::Break(code) => return Ok(code),
    };
    let (mut compute_thread, mut ready) = (start(joined.run.clone())?, None);
    loop {
        tracing::info!(worker = joined.worker_id, run = joined.run.run_name, "joined");
        let failure =
            match driver::run_session(joined, &mut compute_thread, ready, &address_check, &mut terminated).await? {
                Ending::Exit { code, reason } => {
                    tracing::info!(exit_code = code, reason, "session ended");
                    compute_thread.end().await;
                    return Ok(code);
                }
                Ending::Failed(failure) => return Err(failure.into()),
                Ending::RunFailed(failure) => return Err(WorkerError::Run(failure)),
                Ending::Lost(failure) if rejoin_timeout.is_zero() => return Err(failure.into()),
                Ending::Lost(failure) => failure,
            };
        let seconds = rejoin_timeout.as_secs();
        match failure.code {
            ErrorCode::Interrupted => {
                tracing::info!("the coordinator leaves; waiting up to {seconds} s for the next one: {failure}");
            }
            _ => tracing::warn!(%failure, "session lost; joining again"),
        }
        ready = tokio::select! {
            biased;
            ready = compute_thread.wait_until_idle() => Some(ready?),
            Some(signal) = terminated.next() => {
                tracing::info!(signal, "stopped before joining again");
                return Ok(exit::RETRY);
            }
        };
        joined = match join(connect::join(&connector, request.clone(), rejoin_timeout, true), &mut terminated).await {
            Ok(ControlFlow::Continue(joined)) => joined,
            Ok(ControlFlow::Break(code)) => return Ok(code),
            // The reason why the session was lost says more than this error.
            Err(again) if again.code == ErrorCode::CoordinatorUnreachable => return Err(failure.into()),
            Err(again) if again.code == ErrorCode::VersionMismatch => return Err(upgraded(&again).into()),
            Err(again) => return Err(again.into()),
        };
        same_run(&compute_thread.run, &joined.run)?;
    }
}

/// Joins the run. Breaks with the exit code of the process if it is asked to stop before that, or if the run is over.
async fn join(
    admission: impl Future<Output = Result<Admission, Failure>>,
    terminated: &mut (impl Stream<Item = &'static str> + Unpin),
) -> Result<ControlFlow<u8, Joined>, Failure> {
    let admission = tokio::select! {
        biased;
        admission = admission => admission?,
        Some(signal) = terminated.next() => {
            tracing::info!(signal, "stopped before joining");
            return Ok(ControlFlow::Break(exit::RETRY));
        }
    };
    match admission {
        Admission::Joined(joined) => Ok(ControlFlow::Continue(*joined)),
        // Only a worker that joins again gets here. It has a model and a state in its memory.
        Admission::Inference(_) => {
            Err(Failure::new(ErrorCode::Interrupted, "the run is being prepared anew: start this worker again"))
        }
        Admission::Over(Goodbye { reason, exit_code, .. }) => {
            tracing::info!(exit_code, "nothing is left to do: {reason}");
            let invalid = |_| Failure::new(ErrorCode::BadMessage, format!("goodbye with exit code {exit_code}"));
            u8::try_from(exit_code).map(ControlFlow::Break).map_err(invalid)
        }
    }
}

/// The failure of a worker whose coordinator was restarted with another build. It can be retried: the worker may be restarted with that build.
fn upgraded(refusal: &Failure) -> Failure {
    Failure::new(
        ErrorCode::Interrupted,
        format!("the run continues with another build, start this worker again: {refusal}"),
    )
}

/// Checks that the state of this worker belongs to the run that it has joined again.
fn same_run(before: &RunSpec, now: &RunSpec) -> Result<(), Failure> {
    // The evaluation may have changed. A worker prepared for longer sequences can process shorter ones.
    let longest_sequence_tokens = now.longest_sequence_tokens.max(before.longest_sequence_tokens);
    let of_this_start = RunSpec { run_id: before.run_id.clone(), longest_sequence_tokens, ..now.clone() };
    if *before == of_this_start {
        return Ok(());
    }
    let message = format!("run {:?} was started again with other settings: start this worker again", now.run_name);
    Err(Failure::new(ErrorCode::Interrupted, message))
}

/// Host and process id.
fn default_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = if host.trim().is_empty() { "worker" } else { host.trim() };
    format!("{host}:{}", std::process::id())
}

fn internal(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure::new(ErrorCode::Internal, format!("{what}: {error}"))
}

/// [`serve`], with errors as [`Failure`].
#[cfg(any(test, feature = "simulation"))]
async fn work(
    endpoint: WorkerEndpoint,
    start: impl FnOnce(RunSpec) -> Result<ComputeThread, Failure>,
    terminated: impl Stream<Item = &'static str>,
) -> Result<u8, Failure> {
    use ballast_common::Coded;
    serve(endpoint, &LocalOverrides::default(), start, terminated)
        .await
        .map_err(|error| Failure::new(error.code(), error.to_string()))
}

/// For [`crate::simulation`].
#[cfg(feature = "simulation")]
pub(crate) mod simulation {
    pub use super::endpoint::{AddressCheck, WorkerEndpoint};
    use super::{ComputeThread, Failure, Loader, Stream};
    use ballast_common::Blocking;

    /// Runs a worker until the coordinator ends its session. Returns the exit code for its process.
    ///
    /// # Errors
    /// When the coordinator cannot be reached, refuses or vanishes, or the engine fails.
    pub async fn work(
        endpoint: WorkerEndpoint,
        load: Loader,
        blocking: Blocking,
        terminated: impl Stream<Item = &'static str>,
    ) -> Result<u8, Failure> {
        super::work(endpoint, |run| Ok(ComputeThread::start_here(run, load, blocking)), terminated).await
    }
}

#[cfg(test)]
mod tests;
