//! What a worker receives from the coordinator for one generation: the state that it starts from, and its shards.

use super::compute_loop::Downloaded;
use super::connect::Coordinator;
use super::transfer::Assembler;
use ballast_common::{Blocking, ErrorCode, Failure, exit, fault};
use ballast_engine::progress::Progress;
use ballast_proto::v1::{
    DownloadRequest, Generation, GenerationFormed, ShardRequest, StateSource, StepShard, download_response,
};
use tokio::sync::{mpsc, oneshot};

/// Receives state and shards of one generation from the coordinator.
pub(super) struct GenerationStreams {
    pub(super) coordinator: Coordinator,
    pub(super) worker_id: u64,
    pub(super) generation: Generation,
    /// Whether the run starts from an adapter, which the coordinator has.
    pub(super) from_adapter: bool,
    /// Ticked during the download, so that the coordinator sees that it makes progress.
    pub(super) progress: Progress,
    pub(super) blocking: Blocking,
}

impl GenerationStreams {
    /// Downloads the state if the generation needs one, then passes on shards until the last. The result of the download goes to the
    /// compute thread, also when the state is damaged. Cancelled when the generation is aborted.
    pub(super) async fn run(
        self,
        formed: GenerationFormed,
        state: oneshot::Sender<Result<Downloaded, Failure>>,
        shards: mpsc::Sender<StepShard>,
    ) -> Result<(), Failure> {
        let source = formed.state_source();
        if matches!(source, StateSource::Checkpoint | StateSource::Peer)
            || source == StateSource::Seed && self.from_adapter
        {
            let downloaded = match self.download(formed.start_step, source).await {
                Err(failure) if failure.code.exit_code() == exit::RETRY => return Err(failure),
                downloaded => downloaded,
            };
            let damaged = downloaded.is_err();
            // Nobody receives it when the generation is over.
            let _ = state.send(downloaded);
            if damaged {
                return Ok(());
            }
        }
        self.stream(&shards).await
    }

    async fn download(&self, step: u64, source: StateSource) -> Result<Downloaded, Failure> {
        let (worker_id, generation) = (self.worker_id, Some(self.generation));
        let request = DownloadRequest { worker_id, generation, step, source: source.into() };
        let mut stream = self.coordinator.checkpoint().download(request).await?.into_inner();
        let mut assembler = None;
        while let Some(response) = stream.message().await? {
            let delay = fault::delay("download");
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            match (response.message, &mut assembler) {
                (Some(download_response::Message::Header(header)), None) => {
                    assembler = Some(Assembler::new(header, self.generation, step)?);
                    self.progress.tick();
                }
                (Some(download_response::Message::Chunk(piece)), Some(assembler)) => {
                    assembler.push(&piece)?;
                    self.progress.tick();
                }
                _ => return Err(Failure::new(ErrorCode::BadMessage, "state from the coordinator: out of order")),
            }
        }
        match assembler {
            // Hashing would block this thread, which also sends the heartbeats.
            Some(assembler) => self.blocking.run(move || assembler.finish()).await?,
            None => Err(Failure::new(ErrorCode::BadMessage, "state from the coordinator: empty stream")),
        }
    }

    async fn stream(&self, shards: &mpsc::Sender<StepShard>) -> Result<(), Failure> {
        let request = ShardRequest { worker_id: self.worker_id, generation: Some(self.generation) };
        let mut stream = self.coordinator.data().stream_shards(request).await?.into_inner();
        while let Some(shard) = stream.message().await? {
            if shard.generation != Some(self.generation) {
                let message = format!("shard of step {}: not of generation {}", shard.step, self.generation);
                return Err(Failure::new(ErrorCode::BadMessage, message));
            }
            let last = shard.last;
            if shards.send(shard).await.is_err() || last {
                break;
            }
        }
        Ok(())
    }
}
