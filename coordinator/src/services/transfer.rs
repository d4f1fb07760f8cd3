//! The Checkpoint service: receives states from workers, and sends states from the store or other workers.

use super::relay::{HandedOver, Relay};
use crate::{
    messages::{
        command::{Command, Purpose},
        event_loop::{EventLoopHandle, ended},
        view::View,
    },
    outputs::saving::Saver,
    plan::blueprint::Blueprint,
};
use ballast_common::{Blocking, ErrorCode, Failure};
use ballast_proto::{
    INITIAL_ADAPTER,
    v1::{
        DownloadRequest, DownloadResponse, Generation, StateFile, StateHeader, StateSource, UploadRequest,
        UploadResponse, checkpoint_server::Checkpoint, download_response, upload_request,
    },
};
use ballast_storage::checkpoint::{self, ADAPTER_MODEL, OPTIMIZER, Store, sha256_hex};
use bytes::{Bytes, BytesMut};
use sha2::{Digest, Sha256};
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Size of a downloaded part in bytes.
const CHUNK: usize = 1 << 20;
/// Reserved size for names and shapes in a safetensors header.
const HEADER_ROOM: u64 = 16 << 20;

pub(super) struct CheckpointService {
    pub(super) event_loop: EventLoopHandle,
    pub(super) blueprint: Arc<Blueprint>,
    pub(super) store: Arc<dyn Store>,
    pub(super) blocking: Blocking,
    pub(super) saver: Arc<Saver>,
    pub(super) relay: Relay,
}

/// A training state as files.
struct StateFiles {
    state_sha256: Bytes,
    /// Contents of the adapter and optimizer files.
    files: [Bytes; 2],
}

#[tonic::async_trait]
impl Checkpoint for CheckpointService {
    async fn upload(&self, request: Request<Streaming<UploadRequest>>) -> Result<Response<UploadResponse>, Status> {
        let mut inbound = request.into_inner();
        let Some(upload_request::Message::Header(header)) = self.next(&mut inbound).await? else {
            return Err(bad("an upload begins with its header").into());
        };
        let (worker, generation, step) = (header.worker_id, header.generation, header.step);
        let purpose = self.event_loop.ask(|reply| Command::Upload { worker, generation, step, reply }).await??;
        let generation = generation.ok_or_else(|| bad("no generation was named"))?;
        let (adapter, optimizer) = self.accept_header(&header)?;
        let files = self.receive(&mut inbound, [adapter, optimizer]).await?;
        let state = StateFiles { state_sha256: header.state_sha256, files };
        match purpose {
            Purpose::Checkpoint => self.publish(generation, step, state).await?,
            Purpose::HandOver => self.hand_over(generation, step, state).await?,
        }
        Ok(Response::new(UploadResponse {}))
    }

    type DownloadStream = ReceiverStream<Result<DownloadResponse, Status>>;

    async fn download(&self, request: Request<DownloadRequest>) -> Result<Response<Self::DownloadStream>, Status> {
        let request = request.into_inner();
        let (source, DownloadRequest { worker_id, generation, step, .. }) = (request.source(), request);
        let (generation, rank_info) = self.event_loop.rank_info(worker_id, generation).await?;
        if step != rank_info.start_step {
            return Err(
                bad(format!("generation {generation} starts after step {}, not {step}", rank_info.start_step)).into()
            );
        }
        let initial = self.blueprint.data.initial_adapter.clone().map(|adapter| (INITIAL_ADAPTER, adapter));
        let state = match source {
            StateSource::Seed if initial.is_some() => None,
            StateSource::Peer => {
                let state = self.relay.take(generation, self.event_loop.view.clone()).await?;
                Some(StateFiles { state_sha256: state.state_sha256.clone(), files: state.files.clone() })
            }
            _ => Some(self.checkpoint_of(step).await?),
        };
        let state_sha256 = state.as_ref().map(|state| state.state_sha256.clone()).unwrap_or_default();
        let files = state.into_iter().flat_map(|state| [ADAPTER_MODEL, OPTIMIZER].into_iter().zip(state.files));
        let files: Vec<_> = files.chain(initial).collect();
        let header = StateHeader {
            worker_id,
            generation: Some(generation),
            step,
            state_sha256,
            files: files.iter().map(|(name, bytes)| describe(name, bytes)).collect(),
        };
        let (pieces, stream) = mpsc::channel(2);
        tokio::spawn(async move {
            let message = |message| Ok(DownloadResponse { message: Some(message) });
            let mut outgoing = vec![download_response::Message::Header(header)];
            outgoing
                .extend(files.iter().flat_map(|(_, bytes)| pieces_of(bytes)).map(download_response::Message::Chunk));
            for piece in outgoing {
                // The receiver is gone.
                if pieces.send(message(piece)).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl CheckpointService {
    /// The next message of an upload. It fails if the worker stops sending.
    async fn next(&self, inbound: &mut Streaming<UploadRequest>) -> Result<Option<upload_request::Message>, Status> {
        let patience = Duration::from_millis(self.blueprint.run.cluster.lease_ms);
        let message = timeout(patience, inbound.message()).await;
        let message = message.map_err(|_| Failure::new(ErrorCode::LeaseExpired, "the upload stood still"))??;
        Ok(message.and_then(|m| m.message))
    }

    /// Checks the header of an upload: two files of plausible size, and a step that can be saved.
    fn accept_header(&self, header: &StateHeader) -> Result<(StateFile, StateFile), Failure> {
        let horizon = self.event_loop.view.borrow().horizon;
        if header.step == 0 || header.step > horizon || header.state_sha256.len() != 32 {
            return Err(bad(format!(
                "a state of step {} (streamed up to {horizon}), or a malformed hash",
                header.step
            )));
        }
        let [adapter, optimizer] = header.files.as_slice() else {
            return Err(bad(format!("{} files, expected {ADAPTER_MODEL} and {OPTIMIZER}", header.files.len())));
        };
        let vectors = self.blueprint.shapes.optimizer_prefixes().len() as u64;
        let limits = [
            (adapter, ADAPTER_MODEL, self.blueprint.shapes.bytes() + HEADER_ROOM),
            (optimizer, OPTIMIZER, vectors * self.blueprint.shapes.bytes() + HEADER_ROOM),
        ];
        for (file, name, limit) in limits {
            if file.name != name {
                return Err(bad(format!("unexpected file {:?}, expected {name}", file.name)));
            }
            if file.size > limit {
                return Err(bad(format!("{name} has {} bytes, at most {limit} are possible", file.size)));
            }
        }
        Ok((adapter.clone(), optimizer.clone()))
    }

    /// Receives the files and checks their sizes and hashes.
    async fn receive(
        &self,
        inbound: &mut Streaming<UploadRequest>,
        expected: [StateFile; 2],
    ) -> Result<[Bytes; 2], Status> {
        let total: u64 = expected.iter().map(|f| f.size).sum();
        // Reserving the whole size costs nothing until the pages are used, and avoids copying while the buffer grows.
        let mut received = BytesMut::with_capacity(usize::try_from(total).unwrap_or(0));
        while let Some(message) = self.next(inbound).await? {
            let upload_request::Message::Chunk(chunk) = message else { return Err(bad("a second header").into()) };
            if chunk.is_empty() {
                // Empty parts could keep an upload open forever.
                return Err(bad("an empty piece").into());
            }
            if received.len() as u64 + chunk.len() as u64 > total {
                return Err(bad(format!("more than the {total} bytes that were announced")).into());
            }
            received.extend_from_slice(&chunk);
        }
        if received.len() as u64 != total {
            return Err(bad(format!("{} bytes, {total} were announced", received.len())).into());
        }
        let mut rest = received.freeze();
        let files = expected.each_ref().map(|file| rest.split_to(usize::try_from(file.size).unwrap_or(0)));
        for (file, bytes) in expected.iter().zip(&files) {
            if Sha256::digest(bytes).as_slice() != file.sha256 {
                return Err(bad(format!(
                    "{} arrived with sha256 {}, not the announced one",
                    file.name,
                    sha256_hex(bytes)
                ))
                .into());
            }
        }
        Ok(files)
    }

    /// Saves a received state as a checkpoint, after its step was committed with the same hash. If the generation ends
    /// meanwhile, the step may still be recorded from reports of its remaining workers.
    async fn publish(&self, generation: Generation, step: u64, state: StateFiles) -> Result<(), Failure> {
        let mut view = self.event_loop.view.clone();
        let lost = |v: &View| v.over || (v.recorded < step && v.generation.is_some_and(|newest| newest > generation));
        let seen = *view.wait_for(|v| v.committed >= step || lost(v)).await.map_err(|_| ended(generation))?;
        if seen.committed < step {
            return Err(ended(generation));
        }
        self.check_recorded(step, &state.state_sha256).await?;
        self.saver.save(step, generation, state.state_sha256, state.files).await
    }

    /// Sends a state to the ranks that start from it. The state after the last step is also saved, because the rank
    /// that should have uploaded it is gone.
    async fn hand_over(&self, generation: Generation, step: u64, state: StateFiles) -> Result<(), Failure> {
        self.check_recorded(step, &state.state_sha256).await?;
        let offered = HandedOver { generation, state_sha256: state.state_sha256.clone(), files: state.files.clone() };
        self.relay.offer(offered, step, self.event_loop.view.clone());
        let last = self.event_loop.view.borrow().end_step == step;
        if last { self.publish(generation, step, state).await } else { Ok(()) }
    }

    /// Refuses a state that differs from the recorded one.
    async fn check_recorded(&self, step: u64, state_sha256: &[u8]) -> Result<(), Failure> {
        let recorded = self.event_loop.ask(|reply| Command::StateOf(step, reply)).await?;
        if recorded.as_deref() == Some(state_sha256) {
            return Ok(());
        }
        let message = format!("the uploaded state of step {step} is not the one that was committed");
        Err(Failure::new(ErrorCode::StateDiverged, message))
    }

    /// The newest checkpoint, if it is of this step.
    async fn checkpoint_of(&self, step: u64) -> Result<StateFiles, Failure> {
        let missing = || bad(format!("there is no checkpoint of step {step} to start from"));
        let directory = self.event_loop.ask(|reply| Command::CheckpointOf(step, reply)).await?.ok_or_else(missing)?;
        let (blueprint, store) = (Arc::clone(&self.blueprint), Arc::clone(&self.store));
        let loaded = self.blocking.run(move || checkpoint::load(&*store, &directory, &blueprint.shapes)).await?;
        let checkpoint = loaded.map_err(Failure::from)?;
        let state = hex::decode(&checkpoint.state.state_sha256).map_err(|e| bad(format!("state hash: {e}")))?;
        Ok(StateFiles { state_sha256: state.into(), files: [checkpoint.adapter, checkpoint.optimizer] })
    }
}

fn bad(what: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::BadMessage, what)
}

fn describe(name: &str, bytes: &Bytes) -> StateFile {
    let sha256 = Bytes::copy_from_slice(&Sha256::digest(bytes));
    StateFile { name: name.to_owned(), size: bytes.len() as u64, sha256 }
}

fn pieces_of(bytes: &Bytes) -> impl Iterator<Item = Bytes> + '_ {
    (0..bytes.len()).step_by(CHUNK).map(|start| bytes.slice(start..bytes.len().min(start + CHUNK)))
}
