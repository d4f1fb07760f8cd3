//! The session of one worker: it gets the models, and then one task at a time.

use super::{Shared, TaskEvent, queue::Open};
use crate::{
    messages::progress::RunEvent,
    port::{rate::Bucket, untrusted},
};
use ballast_basemodel::Architecture;
use ballast_common::{ErrorCode, Failure};
use ballast_proto::{
    ModelSizes,
    v1::{
        InferenceOrder, InferenceReport, InferenceResult, NumericsFingerprint, Values, inference_order::Order,
        inference_report::Report,
    },
};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::{Status, Streaming};

/// Number of the adapter's parameters in one message.
const PART: usize = 1 << 18;

type Orders = mpsc::Sender<Result<InferenceOrder, Status>>;

/// Serves a worker until it is lost or the server closes.
pub(super) async fn run(shared: Arc<Shared>, name: String, mut reports: Streaming<InferenceReport>, orders: Orders) {
    let now = Instant::now();
    let mut session =
        Session { shared: &shared, name, state: State::Loading, progress: 0, seen_at: now, moved_at: now };
    let mut closed = shared.goodbye.subscribe();
    let goodbye = async { closed.wait_for(Option::is_some).await.ok().and_then(|goodbye| goodbye.clone()) };
    let last = tokio::select! {
        biased;
        goodbye = goodbye => Ok(InferenceOrder { order: goodbye.map(Order::Goodbye) }),
        Err(failure) = session.serve(&mut reports, &orders) => Err(session.lose(&failure).await.into()),
    };
    // The worker may be gone.
    let _ = orders.send(last).await;
}

enum State {
    Loading,
    /// It computes other bits than the first worker, and waits for the training.
    LeftOut,
    Idle,
    Computing(Open),
}

struct Session<'a> {
    shared: &'a Shared,
    name: String,
    state: State,
    /// The counter of its last heartbeat.
    progress: u64,
    seen_at: Instant,
    moved_at: Instant,
}

impl Session<'_> {
    async fn serve(
        &mut self,
        reports: &mut Streaming<InferenceReport>,
        orders: &Orders,
    ) -> Result<Infallible, Failure> {
        let Shared { settings, limits, queue, .. } = self.shared;
        let mut parts = settings.parameters().chunks(PART);
        let mut unsent = Some(Order::Spec(settings.spec()));
        let mut bucket = Bucket::new(limits.messages, Instant::now());
        loop {
            let (deadline, overdue) = self.deadline();
            tokio::select! {
                biased;
                report = reports.message() => {
                    let lost = |why: &str| Failure::new(ErrorCode::WorkerLost, format!("it was lost: {why}"));
                    let report = report.map_err(|status| lost(&untrusted::reason(status.message())))?;
                    let report = report.ok_or_else(|| lost("it has closed its session"))?.report;
                    // Results are limited by the tasks.
                    if !matches!(report, Some(Report::Result(_))) && !bucket.take(Instant::now()) {
                        let message = format!("more than {} messages a second", limits.messages.a_second);
                        return Err(Failure::new(ErrorCode::TooOften, message));
                    }
                    self.receive(report).await?;
                    self.seen_at = Instant::now();
                }
                Ok(room) = orders.reserve(), if unsent.is_some() => {
                    room.send(Ok(InferenceOrder { order: unsent }));
                    unsent = parts.next().map(|part| Order::Parameters(Values { values: part.to_vec() }));
                }
                Some(open) = queue.take(), if unsent.is_none() && matches!(self.state, State::Idle) => {
                    unsent = Some(Order::Task(open.task.clone()));
                    (self.state, self.moved_at) = (State::Computing(open), Instant::now());
                }
                () = sleep_until(deadline) => return Err(Failure::new(ErrorCode::LeaseExpired, overdue)),
            }
        }
    }

    /// When the worker is lost if nothing more is heard of it, and why.
    fn deadline(&self) -> (Instant, String) {
        let cluster = &self.shared.settings.run.cluster;
        let (since, limit_ms, what) = match self.state {
            State::Loading => (self.moved_at, cluster.load_ms, "has not loaded the model in"),
            // Not the lease: heartbeats wait behind a large result.
            State::Computing(_) => (self.moved_at, cluster.progress_ms, "has made no progress for"),
            State::Idle | State::LeftOut => (self.seen_at, cluster.lease_ms, "has been silent for"),
        };
        let limit = Duration::from_millis(limit_ms);
        (since + limit, format!("it {what} {limit:?}"))
    }

    async fn receive(&mut self, report: Option<Report>) -> Result<(), Failure> {
        match (report, &self.state) {
            (Some(Report::Heartbeat(heartbeat)), _) => {
                if heartbeat.progress > self.progress {
                    (self.progress, self.moved_at) = (heartbeat.progress, Instant::now());
                }
            }
            (Some(Report::Ready(numerics)), State::Loading) => self.state = self.admit(&numerics)?,
            (Some(Report::Result(result)), State::Computing(open)) => {
                self.accept(open, result).await?;
                self.state = State::Idle;
            }
            (Some(Report::Leaving(leaving)), _) => {
                let code = leaving.error_code.parse().unwrap_or(ErrorCode::WorkerLost);
                return Err(Failure::new(code, untrusted::reason(&leaving.reason)));
            }
            _ => return Err(Failure::new(ErrorCode::BadMessage, "its message is empty or out of order")),
        }
        Ok(())
    }

    /// Lets the worker take tasks if it computes like the others: a result must not depend on who computes it.
    fn admit(&self, own: &NumericsFingerprint) -> Result<State, Failure> {
        let Shared { settings, numerics, ready, .. } = self.shared;
        untrusted::check("a numerics fingerprint", [&*own.backend, &*own.arithmetic])?;
        // Reports name the device.
        let device = settings.run.cluster.device.word();
        if !settings.before_training && own.backend != device {
            let message =
                format!("it computes on {}, the tasks are for {device}: give both the same --device", own.backend);
            return Err(Failure::new(ErrorCode::NumericsMismatch, message));
        }
        let first = numerics.get_or_init(|| own.clone());
        if first == own {
            ready.send_modify(|names| names.push(self.name.clone()));
            return Ok(State::Idle);
        }
        let (own, first) = (&own.arithmetic, &first.arithmetic);
        let why =
            format!("it would compute different bits: its arithmetic is {own:?}, the first worker's is {first:?}");
        if !settings.before_training {
            return Err(Failure::new(ErrorCode::NumericsMismatch, why));
        }
        self.shared.tell(RunEvent::Warning { message: format!("worker {} gets no tasks: {why}", self.name) });
        Ok(State::LeftOut)
    }

    async fn accept(&self, open: &Open, result: InferenceResult) -> Result<(), Failure> {
        let architecture @ &Architecture { hidden_size, vocab_size, .. } = &self.shared.settings.architecture;
        if !open.task.fits(&result, &ModelSizes { inner_widths: architecture.inner_widths(), hidden_size, vocab_size })
        {
            return Err(Failure::new(ErrorCode::BadMessage, "its result does not fit its task"));
        }
        // There is no receiver after the end.
        let _ = self.shared.results.send(Ok(TaskEvent::Result(open.id, result))).await;
        Ok(())
    }

    /// Leaves the worker's task to the others. Returns the failure with the worker's name.
    async fn lose(self, why: &Failure) -> Failure {
        let Self { shared, name, state, .. } = self;
        let failure = Failure::new(why.code, format!("worker {name}: {why}"));
        let task = if matches!(state, State::Computing(_)) { "; its task goes back to the queue" } else { "" };
        shared.tell(RunEvent::Warning { message: format!("{failure} ({}){task}", failure.code) });
        if matches!(state, State::Idle | State::Computing(_)) {
            shared.ready.send_modify(|names| {
                if let Some(at) = names.iter().position(|other| *other == name) {
                    names.remove(at);
                }
            });
        }
        if let State::Computing(open) = state
            && let Err(failure) = shared.queue.put_back(open, &failure)
        {
            shared.fail(failure).await;
        }
        failure
    }
}
