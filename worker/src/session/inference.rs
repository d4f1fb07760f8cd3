//! A session in which the worker computes tasks and does not train.

use super::connect::{self, Admission, Coordinator};
use super::inference_thread::InferenceThread;
use ballast_common::{ErrorCode, Failure};
use ballast_engine::LocalOverrides;
use ballast_engine::progress::Progress;
use ballast_proto::security::Connector;
use ballast_proto::v1::inference_order::Order;
use ballast_proto::v1::inference_report::Report;
use ballast_proto::v1::{Goodbye, InferenceOrder, InferenceReport, JoinRequest, Leaving};
use futures::StreamExt;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

/// How long a worker that has failed waits until the coordinator has read the reason.
const LAST_MESSAGE: Duration = Duration::from_secs(2);

/// Joins, and computes tasks until the coordinator admits this worker to a training or has nothing left to do.
pub(super) async fn until_training(
    connector: &Connector,
    request: &JoinRequest,
    overrides: &LocalOverrides,
    connect_timeout: Duration,
    rejoin_timeout: Duration,
) -> Result<Admission, Failure> {
    let mut limit = connect_timeout;
    loop {
        let coordinator = match connect::join(connector, request.clone(), limit, false).await? {
            Admission::Inference(coordinator) => coordinator,
            admission => return Ok(admission),
        };
        tracing::info!("joined to compute tasks");
        let mut thread = None;
        limit = match session(&coordinator, request, overrides, &mut thread).await {
            Ok(goodbye) if goodbye.await_successor => connect_timeout,
            Ok(goodbye) => return Ok(Admission::Over(goodbye)),
            Err(failure) if is_lost(&failure) && !rejoin_timeout.is_zero() => {
                tracing::warn!(%failure, "session lost; joining again");
                rejoin_timeout
            }
            Err(failure) => return Err(failure),
        };
        // The next model needs the memory of this one.
        if let Some(thread) = thread {
            thread.end().await?;
        }
    }
}

fn is_lost(failure: &Failure) -> bool {
    matches!(failure.code, ErrorCode::CoordinatorUnreachable | ErrorCode::LeaseExpired)
}

/// Passes orders to a compute thread and its reports to the coordinator. The thread may outlive the session.
async fn session(
    coordinator: &Coordinator,
    request: &JoinRequest,
    overrides: &LocalOverrides,
    thread: &mut Option<InferenceThread>,
) -> Result<Goodbye, Failure> {
    let (outbound, reports) = mpsc::unbounded_channel();
    // The orders show when the connection is closed.
    let send = |report| drop(outbound.send(report));
    send(Report::Hello(request.clone()));
    let reports = UnboundedReceiverStream::new(reports).map(|report| InferenceReport { report: Some(report) });
    let mut orders = coordinator.inference().work(reports).await.map_err(broken)?.into_inner();
    let spec = match next(&mut orders).await? {
        Order::Spec(spec) => spec,
        Order::Goodbye(goodbye) => return Ok(goodbye),
        _ => return Err(Failure::new(ErrorCode::BadMessage, "the coordinator did not name the models first")),
    };
    let timeouts = spec.settings.as_ref().and_then(|settings| settings.timeouts).unwrap_or_default();
    let mut heartbeats = interval(Duration::from_millis(timeouts.heartbeat_interval_ms.max(1)));
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let progress = Progress::new();
    let thread = thread.insert(InferenceThread::start(spec, overrides.clone(), progress.clone())?);
    let failure = loop {
        tokio::select! {
            biased;
            _ = heartbeats.tick() => send(Report::Heartbeat(progress.heartbeat())),
            order = next(&mut orders) => match order? {
                Order::Goodbye(goodbye) => return Ok(goodbye),
                order => thread.send(order),
            },
            report = thread.next() => match report {
                Ok(report) => send(report),
                Err(failure) => break failure,
            },
        }
    };
    let (error_code, reason) = (failure.code.to_string(), failure.message.clone());
    send(Report::Leaving(Leaving { error_code, reason, ..Leaving::default() }));
    let _ = timeout(LAST_MESSAGE, async { while next(&mut orders).await.is_ok() {} }).await;
    Err(failure)
}

async fn next(orders: &mut Streaming<InferenceOrder>) -> Result<Order, Failure> {
    let message = orders.message().await.map_err(broken)?;
    let message = message.ok_or_else(|| lost("it has closed the session"))?;
    message.order.ok_or_else(|| Failure::new(ErrorCode::BadMessage, "the coordinator sent an empty message"))
}

/// The coordinator's own error, or else a lost connection.
fn broken(status: Status) -> Failure {
    if Failure::sent_code(&status).is_some() { status.into() } else { lost(status.message()) }
}

fn lost(why: &str) -> Failure {
    Failure::new(ErrorCode::CoordinatorUnreachable, format!("the coordinator was lost: {why}"))
}
