//! Writes steps to disk, one after the other: first to the ledger, then to the metrics. It runs in its own task so that
//! the event loop never waits for the disk.

use super::{
    metrics::{MetricsFile, StepMetrics},
    task_results::{Heading, TaskResults},
};
use crate::{
    membership::{Event, SlowWorker},
    messages::command::Command,
};
use ballast_common::{Blocking, ErrorCode, Failure, fault};
use ballast_proto::v1::TaskResult;
use ballast_storage::checkpoint::{self, RunRecord, Store};
use ballast_storage::ledger::{Ledger, RunResult, StepRecord};
use std::sync::Arc;
use tokio::{sync::mpsc, task::JoinHandle};

/// An entry to write.
pub(crate) enum Entry {
    /// A step.
    Step(StepRecord, StepMetrics),
    /// All steps after `to` are void.
    Rewind {
        /// Newest step that stays valid.
        to: u64,
    },
    /// Training has ended with the state of an earlier step.
    Result {
        /// The record.
        result: RunResult,
        /// The checkpoint of this state.
        directory: String,
    },
    /// A worker delayed the others.
    Slow {
        /// Time of the measurement in milliseconds since 1970.
        at_ms: u64,
        /// The measurement.
        slow: SlowWorker,
    },
    /// The result of an evaluation task.
    TaskResult(Box<(Heading, TaskResult)>),
    /// `run.json` with the numerics of the first worker.
    Run(RunRecord),
}

/// The files for the entries.
pub(crate) struct Outputs {
    pub(crate) ledger: Ledger,
    pub(crate) metrics: MetricsFile,
    pub(crate) results: TaskResults,
    pub(crate) store: Arc<dyn Store>,
}

/// Access to the running task.
pub(crate) struct Recorder {
    entries: mpsc::UnboundedSender<Entry>,
    task: JoinHandle<Result<Ledger, Failure>>,
}

impl Recorder {
    /// Starts the task. It sends [`Event::Committed`] for every durable step, and [`Event::Failed`] for the first
    /// failure.
    pub(crate) fn start(outputs: Outputs, blocking: Blocking, events: mpsc::Sender<Command>) -> Self {
        let (entries, queue) = mpsc::unbounded_channel();
        Self { entries, task: tokio::spawn(record(outputs, blocking, queue, events)) }
    }

    /// Queues an entry. After a failure, which has been reported, entries are ignored.
    pub(crate) fn write(&self, entry: Entry) {
        let _ = self.entries.send(entry);
    }

    /// Waits until all entries are written and returns the ledger.
    pub(crate) async fn finish(self) -> Result<Ledger, Failure> {
        drop(self.entries);
        self.task.await.unwrap_or_else(|e| Err(Failure::new(ErrorCode::Internal, format!("the recorder: {e}"))))
    }
}

async fn record(
    mut outputs: Outputs,
    blocking: Blocking,
    mut queue: mpsc::UnboundedReceiver<Entry>,
    events: mpsc::Sender<Command>,
) -> Result<Ledger, Failure> {
    while let Some(entry) = queue.recv().await {
        let written;
        (outputs, written) = match blocking.run(move || outputs.write(entry)).await {
            Ok(done) => done,
            Err(failure) => {
                let _ = events.send(Command::Event(Event::Failed(failure.clone()))).await;
                return Err(failure);
            }
        };
        let failed = written.is_err();
        let event = written.unwrap_or_else(|failure| Some(Event::Failed(failure)));
        if let Some(event) = event {
            // After the end of the run nobody receives events, but the remaining entries are still written.
            let _ = events.send(Command::Event(event)).await;
        }
        if failed {
            break;
        }
    }
    Ok(outputs.ledger)
}

/// Deletes checkpoints of later steps than the result, which would look newer. If that fails, the ledger still says that
/// they are void.
pub(crate) fn forget_later(store: &dyn Store, term: u64, result: &str) {
    if let Err(failure) = checkpoint::retain(store, term, u32::MAX, result, None) {
        tracing::warn!("checkpoints of void steps could not be removed: {failure}");
    }
}

impl Outputs {
    /// Writes an entry and returns the resulting event. Blocks.
    fn write(mut self, entry: Entry) -> (Self, Result<Option<Event>, Failure>) {
        let written = match entry {
            Entry::Step(step, line) => {
                let number = step.step;
                fault::point("commit", number);
                let written = self.ledger.commit(step).map_err(Failure::from).and_then(|()| self.metrics.append(&line));
                fault::point("committed", number);
                written.map(|()| Some(Event::Committed { step: number }))
            }
            Entry::Rewind { to } => {
                let written = self.ledger.rewind(to).map_err(Failure::from).and_then(|()| self.metrics.rewind(to));
                written.map(|()| Some(Event::Rewound { to }))
            }
            Entry::Result { result, directory } => {
                let to = result.step;
                let written =
                    self.ledger.conclude(result).map_err(Failure::from).and_then(|()| self.metrics.rewind(to));
                forget_later(&*self.store, self.ledger.term(), &directory);
                written.map(|()| Some(Event::Rewound { to }))
            }
            Entry::Slow { at_ms, slow: SlowWorker { name, step, ratio, drained, .. } } => {
                self.ledger.slow(at_ms, step, name, ratio, drained).map_err(Failure::from).map(|()| None)
            }
            Entry::TaskResult(entry) => self.results.append(&entry.0, &entry.1).map(|()| None),
            Entry::Run(run) => run.write(&*self.store).map(|()| None),
        };
        (self, written)
    }
}
