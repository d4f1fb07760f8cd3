//! The thread that loads models and computes tasks, so that heartbeats do not wait for it.

use super::internal;
use ballast_common::{Coded, ErrorCode, Failure, fault};
use ballast_engine::inference;
use ballast_engine::progress::Progress;
use ballast_engine::{LocalOverrides, WorkerError};
use ballast_proto::v1::inference_order::Order;
use ballast_proto::v1::inference_report::Report;
use ballast_proto::v1::{InferenceSpec, RunSpec};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

/// A running thread.
pub(super) struct InferenceThread {
    orders: UnboundedSender<Order>,
    reports: UnboundedReceiver<Result<Report, WorkerError>>,
    /// How long it may take to end: it may have just begun to load.
    patience: Duration,
}

impl InferenceThread {
    pub(super) fn start(spec: InferenceSpec, overrides: LocalOverrides, progress: Progress) -> Result<Self, Failure> {
        let ((orders, mut inbox), (outbox, reports)) = (unbounded_channel(), unbounded_channel());
        let settings = spec.settings.unwrap_or_default();
        let patience = Duration::from_millis(settings.timeouts.unwrap_or_default().load_ms);
        let run = move || {
            // After the end of the session nobody waits for reports.
            let report = |report| drop(outbox.send(report));
            let orders = std::iter::from_fn(|| inbox.blocking_recv());
            if let Err(error) = work(&settings, spec.parameters, &overrides, &progress, orders, |done| report(Ok(done)))
            {
                report(Err(error));
            }
        };
        let thread = std::thread::Builder::new().name("inference".into()).spawn(run);
        thread.map_err(|error| internal("the compute thread cannot start", &error))?;
        Ok(Self { orders, reports, patience })
    }

    /// Passes an order on. If the thread has ended, [`Self::next`] says why.
    pub(super) fn send(&self, order: Order) {
        let _ = self.orders.send(order);
    }

    /// The next report for the coordinator.
    pub(super) async fn next(&mut self) -> Result<Report, Failure> {
        let report = self.reports.recv().await;
        let report = report.ok_or_else(|| Failure::new(ErrorCode::Internal, "the compute thread has ended"))?;
        report.map_err(|error| Failure::new(error.code(), error.to_string()))
    }

    /// Waits until the thread has freed its models.
    pub(super) async fn end(self) -> Result<(), Failure> {
        let Self { orders, mut reports, patience } = self;
        drop(orders);
        let ended = timeout(patience, async { while reports.recv().await.is_some() {} }).await;
        ended.map_err(|_| Failure::new(ErrorCode::LeaseExpired, "the last task does not end: start this worker again"))
    }
}

/// Receives `count` parameters of the adapter, loads the models, and computes tasks until the orders end.
fn work(
    settings: &RunSpec,
    count: u64,
    overrides: &LocalOverrides,
    progress: &Progress,
    mut orders: impl Iterator<Item = Order>,
    report: impl Fn(Report),
) -> Result<(), WorkerError> {
    let mut parameters = Vec::new();
    while (parameters.len() as u64) < count {
        let Some(Order::Parameters(part)) = orders.next() else {
            return Err(WorkerError::task("its adapter is incomplete"));
        };
        parameters.extend(part.values);
    }
    let models = inference::load_for_run(settings, parameters, overrides)?;
    report(Report::Ready(models.numerics()?));
    for (order, number) in orders.zip(1..) {
        let Order::Task(task) = order else { return Err(WorkerError::task("another message came in its place")) };
        fault::point("task", number);
        report(Report::Result(models.compute(&task, progress)?));
        tracing::info!(number, "task computed");
    }
    Ok(())
}
