//! Tasks that no worker holds.

use ballast_common::Failure;
use ballast_proto::v1::InferenceTask;
use tokio::sync::{Mutex, mpsc};

/// Number of workers that may be lost with one task. Without a limit, a task that needs too much memory would end
/// workers for as long as a scheduler replaces them.
const ATTEMPTS: u32 = 5;

/// A task without a result. It is either in the queue or held by one session, so it cannot get two results.
pub(super) struct Open {
    pub(super) id: usize,
    pub(super) task: InferenceTask,
    failures: u32,
}

/// Gives the oldest task to the session that has waited longest.
pub(super) struct Queue {
    back: mpsc::UnboundedSender<Open>,
    front: Mutex<mpsc::UnboundedReceiver<Open>>,
}

impl Queue {
    pub(super) fn new() -> Self {
        let (back, front) = mpsc::unbounded_channel();
        Self { back, front: Mutex::new(front) }
    }

    pub(super) fn add(&self, id: usize, task: InferenceTask) {
        self.push(Open { id, task, failures: 0 });
    }

    /// Waits for a task. None is lost if the wait is cancelled.
    pub(super) async fn take(&self) -> Option<Open> {
        self.front.lock().await.recv().await
    }

    /// Puts the task of a lost worker back, unless it has failed too often.
    pub(super) fn put_back(&self, open: Open, why: &Failure) -> Result<(), Failure> {
        let failures = open.failures + 1;
        if failures >= ATTEMPTS {
            return Err(Failure::new(why.code, format!("one task has failed {failures} times, last with {why}")));
        }
        self.push(Open { failures, ..open });
        Ok(())
    }

    fn push(&self, open: Open) {
        // The queue owns the receiver, so this cannot fail.
        let _ = self.back.send(open);
    }
}
