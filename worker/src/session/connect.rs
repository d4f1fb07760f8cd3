//! Connecting to the coordinator and joining the run.

use backon::{ExponentialBuilder, Retryable};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::security::{Channel, Connector};
use ballast_proto::v1::checkpoint_client::CheckpointClient;
use ballast_proto::v1::data_client::DataClient;
use ballast_proto::v1::evaluation_client::EvaluationClient;
use ballast_proto::v1::inference_client::InferenceClient;
use ballast_proto::v1::membership_client::MembershipClient;
use ballast_proto::v1::{Goodbye, JoinRequest, JoinResponse, RunSpec};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the coordinator may take to answer a join request.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest message accepted from the coordinator: the shard of a step.
const MAX_MESSAGE: usize = 256 << 20;

/// The coordinator's services, over one connection.
#[derive(Clone)]
pub(super) struct Coordinator {
    channel: Channel,
}

impl Coordinator {
    pub(super) fn membership(&self) -> MembershipClient<Channel> {
        MembershipClient::new(self.channel.clone())
    }

    pub(super) fn data(&self) -> DataClient<Channel> {
        DataClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    pub(super) fn checkpoint(&self) -> CheckpointClient<Channel> {
        CheckpointClient::new(self.channel.clone())
    }

    pub(super) fn inference(&self) -> InferenceClient<Channel> {
        InferenceClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    pub(super) fn evaluation(&self) -> EvaluationClient<Channel> {
        EvaluationClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE)
    }
}

/// What a worker that has joined knows: its id, and the run.
pub(super) struct Joined {
    pub(super) coordinator: Coordinator,
    pub(super) worker_id: u64,
    pub(super) run: RunSpec,
}

/// The coordinator's answer to a join request that it does not refuse.
pub(super) enum Admission {
    /// The worker has joined.
    Joined(Box<Joined>),
    /// There is no training to join, but there are tasks to compute.
    Inference(Box<Coordinator>),
    /// The run is over.
    Over(Goodbye),
}

/// Interval of log messages while the coordinator cannot be reached.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Connects and joins. Retries for up to `limit` while the coordinator cannot be reached or has too many connections.
///
/// Other refusals are final, unless the worker joins `again` and would lose its trained state: then the run may be full only because the
/// lease of its last session has not expired, and certificates or tokens may be being replaced.
pub(super) async fn join(
    connector: &Connector,
    request: JoinRequest,
    limit: Duration,
    again: bool,
) -> Result<Admission, Failure> {
    let attempt = || join_once(connector, &request);
    let backoff = ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(100))
        .with_max_delay(Duration::from_secs(2))
        .with_jitter()
        .without_max_times()
        .with_total_delay(Some(limit));
    let url = connector.url();
    let last_failure = Mutex::new(None::<String>);
    let joining = attempt
        .retry(backoff)
        .when(|failure: &Failure| match failure.code {
            ErrorCode::CoordinatorUnreachable | ErrorCode::TooManyConnections => true,
            ErrorCode::RunFull | ErrorCode::TlsRefused | ErrorCode::Unauthenticated => again,
            _ => false,
        })
        .notify(|failure: &Failure, _| {
            let first =
                last_failure.lock().unwrap_or_else(PoisonError::into_inner).replace(failure.to_string()).is_none();
            if first {
                tracing::warn!("coordinator {url} not joined yet, trying for up to {} s: {failure}", limit.as_secs());
            }
        });
    let joined = tokio::select! {
        biased;
        joined = joining => joined,
        failure = log_until_timeout(url, limit, &last_failure) => Err(failure),
    };
    joined.map_err(|failure| match failure.code {
        ErrorCode::CoordinatorUnreachable => {
            let message = format!("coordinator {url} not reached within {} s: {failure}", limit.as_secs());
            Failure::new(failure.code, message)
        }
        code => Failure::new(code, format!("coordinator {url} {failure}")),
    })
}

/// Logs every few seconds which address cannot be reached, and why: it may be a wrong one. Returns a failure when `limit` has passed and the
/// last attempt has had time for an answer.
async fn log_until_timeout(url: &str, limit: Duration, last_failure: &Mutex<Option<String>>) -> Failure {
    let began = Instant::now();
    loop {
        sleep(LOG_INTERVAL).await;
        let why = last_failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let why = why.unwrap_or_else(|| "it does not answer".to_owned());
        if began.elapsed() >= limit + CALL_TIMEOUT {
            return Failure::new(ErrorCode::CoordinatorUnreachable, why);
        }
        let left = limit.saturating_sub(began.elapsed()).as_secs();
        tracing::warn!("coordinator {url} still not joined, trying for {left} s more: {why}");
    }
}

async fn join_once(connector: &Connector, request: &JoinRequest) -> Result<Admission, Failure> {
    let coordinator = Coordinator { channel: connector.connect().await? };
    let call = async { coordinator.membership().join(request.clone()).await };
    let JoinResponse { worker_id, run, build, goodbye, inference } = tokio::time::timeout(CALL_TIMEOUT, call)
        .await
        .map_err(|_| Failure::new(ErrorCode::CoordinatorUnreachable, "it accepts connections but does not answer"))?
        .map_err(|status| Connector::refusal("this worker", status))?
        .into_inner();
    if let Some(goodbye) = goodbye {
        return Ok(Admission::Over(goodbye));
    }
    // Older coordinators do not compare the worker's build with their own, so the worker does.
    if build != request.build {
        let theirs = if build.is_empty() { "an older build of ballast".to_owned() } else { format!("ballast {build}") };
        let message = format!("is {theirs}, this worker is ballast {}: install the same build on both", request.build);
        return Err(Failure::new(ErrorCode::VersionMismatch, message));
    }
    if inference {
        return Ok(Admission::Inference(Box::new(coordinator)));
    }
    let run = run.ok_or_else(|| Failure::new(ErrorCode::BadMessage, "admitted this worker without a run"))?;
    Ok(Admission::Joined(Box::new(Joined { coordinator, worker_id, run })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_proto::security::ClientSecurity;

    #[tokio::test]
    async fn joining_fails_after_the_time_limit() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let url = format!("http://{free}");
        let connector = Connector::new(&url, &ClientSecurity::default()).unwrap();
        let failure = join(&connector, JoinRequest::default(), Duration::from_millis(300), false).await.err().unwrap();
        assert_eq!(failure.code, ErrorCode::CoordinatorUnreachable);
        assert!(failure.message.starts_with(&format!("coordinator {url} not reached within 0 s: ")), "{failure}");
    }
}
