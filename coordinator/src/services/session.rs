//! The Membership service: joining, and one session per worker.

use crate::{
    control::records,
    membership::{Event, WorkerId},
    messages::{
        command::{Admission, Command, Session},
        event_loop::EventLoopHandle,
    },
    plan::blueprint::Blueprint,
    port::{
        rate::{Bucket, Rate},
        untrusted,
    },
};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{
    CoordinatorMessage, JoinRequest, JoinResponse, RunSpec, StepReport, WorkerMessage, membership_server::Membership,
    worker_message::Message,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Capacity of the queue of messages to one worker, which only receives a handful in a whole run.
const OUTBOUND: usize = 16;

pub(super) struct MembershipService {
    pub(super) event_loop: EventLoopHandle,
    pub(super) blueprint: Arc<Blueprint>,
    pub(super) spec: RunSpec,
    /// Limit for a worker's messages.
    pub(super) messages: Rate,
}

#[tonic::async_trait]
impl Membership for MembershipService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let request = request.into_inner();
        let JoinRequest { version, display_name, ring_address, build } = &request;
        untrusted::check("a join", [&**version, &**display_name, &**ring_address, &**build])?;
        let admission = self.event_loop.ask(|reply| Command::Join(request, reply)).await??;
        let build = self.blueprint.binary.build.clone();
        Ok(Response::new(match admission {
            Admission::Member(worker_id) => {
                JoinResponse { worker_id, run: Some(self.spec.clone()), build, ..JoinResponse::default() }
            }
            Admission::Over(goodbye) => JoinResponse { build, goodbye: Some(goodbye), ..JoinResponse::default() },
        }))
    }

    type SessionStream = ReceiverStream<Result<CoordinatorMessage, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<WorkerMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut inbound = request.into_inner();
        let patience = Duration::from_millis(self.blueprint.run.cluster.lease_ms);
        let first = timeout(patience, inbound.message()).await;
        let Ok(Ok(Some(WorkerMessage { message: Some(Message::Hello(hello)) }))) = first else {
            return Err(Failure::new(ErrorCode::BadMessage, "a session begins with Hello").into());
        };
        let worker = hello.worker_id;
        let (outbound, messages) = mpsc::channel(OUTBOUND);
        let reader = CancellationToken::new();
        let session = Session { outbound: Some(outbound), reader: reader.clone() };
        self.event_loop.ask(|reply| Command::Open { worker, session, reply }).await??;
        let (event_loop, blueprint, rate) = (self.event_loop.clone(), Arc::clone(&self.blueprint), self.messages);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = reader.cancelled() => {}
                () = read(worker, inbound, rate, &event_loop, &blueprint) => {}
            }
            // After the end of the event loop there are no sessions to close.
            let _ = event_loop.tell(Command::Closed(worker)).await;
        });
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}

/// Converts a worker's messages to commands until its stream ends.
async fn read(
    worker: WorkerId,
    mut inbound: Streaming<WorkerMessage>,
    rate: Rate,
    event_loop: &EventLoopHandle,
    blueprint: &Blueprint,
) {
    let mut bucket = Bucket::new(rate, Instant::now());
    while let Ok(Some(WorkerMessage { message })) = inbound.message().await {
        let heard = if bucket.take(Instant::now()) {
            command(worker, message, blueprint)
        } else {
            Err(Failure::new(ErrorCode::TooOften, format!("more than {} messages a second", rate.a_second)))
        };
        let command = match heard {
            Ok(command) => command,
            Err(failure) => {
                let _ = event_loop.tell(Command::Event(Event::Breach { worker, failure })).await;
                return;
            }
        };
        if event_loop.tell(command).await.is_err() {
            return;
        }
    }
}

fn command(worker: WorkerId, message: Option<Message>, blueprint: &Blueprint) -> Result<Command, Failure> {
    let bad = |what: &str| Failure::new(ErrorCode::BadMessage, what);
    Ok(Command::Event(match message {
        None | Some(Message::Hello(_)) => return Err(bad("an empty message, or a second Hello")),
        Some(Message::Ready(ready)) => {
            let texts = ready
                .fingerprint
                .iter()
                .flat_map(|f| [&*f.binary_sha256, &*f.backend, &*f.arithmetic, &*f.weights_sha256]);
            untrusted::check("a numerics fingerprint", texts)?;
            return Ok(Command::Ready(worker, ready));
        }
        Some(Message::Draining(draining)) => Event::Draining { worker, reason: untrusted::reason(&draining.reason) },
        Some(Message::Heartbeat(heartbeat)) => Event::Heartbeat { worker, heartbeat },
        Some(Message::CommunicatorId(id)) => Event::CommunicatorMade { worker, id },
        Some(Message::StepReport(report)) => step_reported(worker, report, blueprint),
        Some(Message::CheckpointSkipped(skipped)) => return Ok(Command::CheckpointSkipped(worker, skipped)),
        Some(Message::GenerationFailed(failed)) => {
            let generation = failed.generation.ok_or_else(|| bad("a failure of no generation"))?;
            let (reason, unreached) = (untrusted::reason(&failed.reason), failed.unreached_rank);
            Event::GenerationFailed { worker, generation, reason, unreached }
        }
        Some(Message::Prepared(prepared)) => {
            let generation = prepared.generation.ok_or_else(|| bad("the state of no generation"))?;
            Event::Prepared { worker, generation }
        }
        Some(Message::AddressTried(tried)) => {
            Event::AddressTried { worker, of: tried.worker_id, error: untrusted::reason(&tried.error) }
        }
        Some(Message::Leaving(leaving)) => {
            let failure = (!leaving.error_code.is_empty()).then(|| {
                let code = leaving.error_code.parse().unwrap_or(ErrorCode::WorkerLost);
                let named = leaving.not_finite.and_then(|step| records::not_finite(blueprint, &step));
                Failure::new(code, named.unwrap_or_else(|| untrusted::reason(&leaving.reason)))
            });
            Event::Leaving { worker, failure }
        }
    }))
}

fn step_reported(worker: WorkerId, report: StepReport, blueprint: &Blueprint) -> Event {
    let planned = blueprint.totals(report.step);
    Event::StepReported { worker, report, planned }
}
