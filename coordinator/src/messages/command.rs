//! Requests of the services to the event loop.

use crate::{
    evaluation::Next,
    membership::{Event, RankInfo, WorkerId},
};
use ballast_common::Failure;
use ballast_proto::v1::{CheckpointSkipped, CoordinatorMessage, Generation, Goodbye, JoinRequest, Ready, task_result};
use std::{path::PathBuf, time::Duration};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// A request.
pub(crate) enum Command {
    /// An event for the membership.
    Event(Event),
    /// A worker is ready.
    Ready(WorkerId, Ready),
    /// A worker wants to join.
    Join(JoinRequest, oneshot::Sender<Result<Admission, Failure>>),
    /// A worker opens its session.
    Open { worker: WorkerId, session: Session, reply: oneshot::Sender<Result<(), Failure>> },
    /// A worker's session has ended.
    Closed(WorkerId),
    /// Requests a worker's rank in a generation.
    RankInfo { worker: WorkerId, generation: Option<Generation>, reply: oneshot::Sender<Result<RankInfo, Failure>> },
    /// Requests the purpose of a state that a worker uploads.
    Upload {
        worker: WorkerId,
        generation: Option<Generation>,
        step: u64,
        reply: oneshot::Sender<Result<Purpose, Failure>>,
    },
    /// Requests the time since the newest step, and what the run is waiting for.
    Awaited(oneshot::Sender<(Duration, String)>),
    /// Requests the state hash of a valid step.
    StateOf(u64, oneshot::Sender<Option<Vec<u8>>>),
    /// Requests the step whose checkpoint may become the result, and must not be deleted while this step's is saved.
    Protected(u64, oneshot::Sender<Option<u64>>),
    /// Requests the directory of the newest checkpoint, if it is of this step.
    CheckpointOf(u64, oneshot::Sender<Option<String>>),
    /// A checkpoint was saved. `directory` is its place in the store, `path` the location for users.
    Saved { step: u64, directory: String, path: PathBuf },
    /// A checkpoint could not be saved, and the run continues without it.
    NotSaved { step: u64, reason: String },
    /// Saving a checkpoint takes too long, and the run continues meanwhile.
    Overdue { step: u64, reason: String },
    /// A worker has skipped the upload of a state.
    CheckpointSkipped(WorkerId, CheckpointSkipped),
    /// A worker requests an evaluation task.
    NextTask { worker: WorkerId, generation: Option<Generation>, reply: TaskReply },
    /// A worker reports the result of a task.
    Result {
        worker: WorkerId,
        generation: Option<Generation>,
        task: u64,
        result: task_result::Result,
        reply: oneshot::Sender<Result<(), Failure>>,
    },
}

pub(crate) type TaskReply = oneshot::Sender<Result<Next, Failure>>;

/// The response to an accepted join request.
pub(crate) enum Admission {
    /// The worker is a member with this id.
    Member(WorkerId),
    /// The run is over.
    Over(Goodbye),
}

/// The coordinator's side of a worker's session.
pub(crate) struct Session {
    /// Messages to the worker; `None` after the last one.
    pub(crate) outbound: Option<mpsc::Sender<Result<CoordinatorMessage, Status>>>,
    /// Stops the task that reads the worker's messages.
    pub(crate) reader: CancellationToken,
}

/// The purpose of an uploaded state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Save it as a checkpoint.
    Checkpoint,
    /// Send it to ranks that start from it.
    HandOver,
}
