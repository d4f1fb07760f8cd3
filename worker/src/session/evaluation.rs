//! Fetches and runs evaluation tasks.

use super::compute_loop::Command;
use super::connect::Coordinator;
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{Generation, NextTaskRequest, TaskResult};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

/// Fetches tasks from the coordinator, runs them on the compute thread and reports their results, until there are no more. The compute
/// thread starts with the first task when it has finished training.
pub(super) async fn evaluate_all(
    coordinator: Coordinator,
    worker_id: u64,
    generation: Generation,
    commands: UnboundedSender<Command>,
) -> Result<(), Failure> {
    let mut client = coordinator.evaluation();
    let generation = Some(generation);
    loop {
        let next = client.next_task(NextTaskRequest { worker_id, generation }).await?.into_inner();
        if next.done {
            return Ok(());
        }
        let Some(task) = next.task else {
            return Err(Failure::new(ErrorCode::BadMessage, format!("evaluation task {} is empty", next.task_id)));
        };
        let (reply, result) = oneshot::channel();
        if commands.send(Command::Evaluate(task, reply)).is_err() {
            return Err(Failure::new(ErrorCode::Internal, "the compute thread has ended"));
        }
        // The compute thread reports its failure itself.
        let Ok(result) = result.await else { return Ok(()) };
        let result = TaskResult { worker_id, generation, task_id: next.task_id, result: Some(result) };
        client.report_task(result).await?;
    }
}
