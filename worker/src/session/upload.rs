//! Uploads training states to the coordinator while training continues.

use super::compute_loop::Snapshot;
use super::connect::Coordinator;
use super::transfer::split;
use ballast_common::{Blocking, Coded, ErrorCode, Failure, fault};
use ballast_engine::progress::Progress;
use ballast_proto::v1::{UploadRequest, upload_request::Message};
use tokio::sync::mpsc;

/// Uploads snapshots in order until their channel is closed. The coordinator refuses those of earlier generations, which is no failure.
pub(super) async fn upload_all(
    coordinator: Coordinator,
    worker_id: u64,
    mut snapshots: mpsc::Receiver<Snapshot>,
    progress: Progress,
    blocking: Blocking,
) -> Result<(), Failure> {
    while let Some(snapshot) = snapshots.recv().await {
        let (generation, step) = (snapshot.generation, snapshot.step);
        fault::point("upload", step);
        match upload(&coordinator, worker_id, snapshot, &progress, &blocking).await {
            Ok(()) => tracing::debug!(%generation, step, "state uploaded"),
            Err(failure) if failure.code == ErrorCode::StaleGeneration => {
                tracing::info!(%generation, step, %failure, "state of an earlier generation not uploaded");
            }
            // The store does not respond. The coordinator knows, and decides whether the run can continue without this checkpoint.
            Err(failure) if failure.code == ErrorCode::DeadlineExceeded => {
                tracing::warn!(%generation, step, %failure, "state not uploaded");
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

async fn upload(
    coordinator: &Coordinator,
    worker_id: u64,
    snapshot: Snapshot,
    progress: &Progress,
    blocking: &Blocking,
) -> Result<(), Failure> {
    let Snapshot { generation, export, .. } = snapshot;
    // Writing and hashing files would block this thread, which also sends the heartbeats.
    let exported = blocking.run(move || export().map(|state| split(worker_id, generation, state))).await?;
    let (header, pieces) = exported.map_err(|e| Failure::new(e.code(), e.to_string()))?;
    let messages = std::iter::once(Message::Header(header)).chain(pieces.map(Message::Chunk));
    // Other ranks may wait for this state: the coordinator must see that the upload makes progress.
    let progress = progress.clone();
    let requests = messages.inspect(move |_| progress.tick()).map(|message| UploadRequest { message: Some(message) });
    coordinator.checkpoint().upload(futures::stream::iter(requests)).await?;
    Ok(())
}
