//! Training as a session sees it: an [`Engine`], whatever the backend.

mod load;
mod profile;

use crate::WorkerError;
use crate::collective::{DeviceCollective, NcclDevice, NcclSetup, RingSetup, SingleRank, TcpRing};
use crate::memory::MemoryEstimate;
use crate::trainer::{ExportedState, StepOutcome, Trainer};
use async_trait::async_trait;
use ballast_basemodel::BaseModel;
use ballast_proto::CommunicatorSecret;
use ballast_proto::v1::{NumericsFingerprint, StepShard, next_task_response::Task, task_result};
use bytes::Bytes;
use profile::StepProfile;
use std::net::TcpListener;
use std::sync::Arc;

pub use load::{Loader, load};

/// A base model with a training state. It runs on the compute thread, where its methods may block. Two of them are async for engines that
/// share their thread, as in simulations: these must not block while they wait for other ranks.
#[async_trait(?Send)]
pub trait Engine {
    /// Everything that can change the bits of the result.
    fn fingerprint(&self) -> &NumericsFingerprint;
    /// Steps applied to the state.
    fn applied_step(&self) -> u64;
    /// Returns to the state of step 0, from the run's seed.
    fn reset(&mut self) -> Result<(), WorkerError>;
    /// Replaces the state with one exported after `step`.
    fn import_state(&mut self, step: u64, files: &[(String, Bytes)]) -> Result<(), WorkerError>;
    /// SHA-256 of the state.
    fn state_sha256(&self) -> Result<[u8; 32], WorkerError>;
    /// Copies the state. The returned function makes files of the copy.
    fn copy_state(&self) -> Result<Export, WorkerError>;
    /// Creates a secret with which the ranks of one generation connect over NCCL.
    fn communicator_id(&self) -> Result<CommunicatorSecret, WorkerError>;
    /// Connects to the other ranks of a generation.
    async fn connect(&mut self, setup: CollectiveSetup) -> Result<(), WorkerError>;
    /// Trains one step together with the connected ranks.
    async fn step(&mut self, shard: &StepShard) -> Result<StepOutcome, WorkerError>;
    /// Disconnects from the other ranks.
    fn disconnect(&mut self);
    /// Runs one evaluation task.
    fn evaluate(&mut self, task: &Task) -> Result<task_result::Result, WorkerError>;
}

/// Makes files of a copied state. Slow, but independent of the engine.
pub type Export = Box<dyn FnOnce() -> Result<ExportedState, WorkerError> + Send>;

/// How the ranks of a generation connect.
#[derive(Debug)]
pub enum CollectiveSetup {
    /// There is only one rank.
    SingleRank,
    /// In a ring over TCP.
    Ring(RingSetup),
    /// Over NCCL.
    Nccl(NcclSetup),
}

/// The trainer on a backend.
struct TrainerEngine<B: NcclDevice> {
    trainer: Trainer<B>,
    /// The base model, where its files are still read.
    model: Option<BaseModel>,
    backend: Arc<B>,
    /// Accepts the connection from the previous rank of a ring.
    listener: TcpListener,
    fingerprint: NumericsFingerprint,
    /// Planned memory use, for error messages.
    planned: MemoryEstimate,
    /// Connection to the ranks of the current generation.
    collective: Option<Box<dyn DeviceCollective<B>>>,
    /// Times the kernels of each step, if asked to.
    profile: Option<StepProfile>,
}

#[async_trait(?Send)]
impl<B: NcclDevice> Engine for TrainerEngine<B> {
    fn fingerprint(&self) -> &NumericsFingerprint {
        &self.fingerprint
    }

    fn applied_step(&self) -> u64 {
        self.trainer.applied_step()
    }

    fn reset(&mut self) -> Result<(), WorkerError> {
        if self.trainer.applied_step() == 0 { Ok(()) } else { self.trainer.reset() }
    }

    fn import_state(&mut self, step: u64, files: &[(String, Bytes)]) -> Result<(), WorkerError> {
        self.trainer.import_state(step, files)
    }

    fn state_sha256(&self) -> Result<[u8; 32], WorkerError> {
        self.trainer.state_sha256()
    }

    fn copy_state(&self) -> Result<Export, WorkerError> {
        let copy = self.trainer.copy_state()?;
        Ok(Box::new(move || copy.export()))
    }

    fn communicator_id(&self) -> Result<CommunicatorSecret, WorkerError> {
        B::communicator_id()
    }

    async fn connect(&mut self, setup: CollectiveSetup) -> Result<(), WorkerError> {
        self.collective = Some(match setup {
            CollectiveSetup::SingleRank => Box::new(SingleRank),
            CollectiveSetup::Ring(RingSetup { config, abort, progress }) => {
                Box::new(TcpRing::connect(&self.listener, config, &abort, progress)?)
            }
            CollectiveSetup::Nccl(place) => B::connect(&self.backend, place)?,
        });
        Ok(())
    }

    async fn step(&mut self, shard: &StepShard) -> Result<StepOutcome, WorkerError> {
        let Some(collective) = &mut self.collective else {
            return Err(WorkerError::Internal(format!("step {} before the ranks are connected", shard.step)));
        };
        if let Some(profile) = &self.profile {
            profile.discard()?;
        }
        let outcome = self.trainer.step(shard, &mut **collective).map_err(|error| self.planned.with_estimate(error))?;
        if let Some(profile) = &self.profile {
            profile.record(shard.step)?;
        }
        self.ensure_unchanged()?;
        Ok(outcome)
    }

    fn disconnect(&mut self) {
        self.collective = None;
    }

    fn evaluate(&mut self, task: &Task) -> Result<task_result::Result, WorkerError> {
        let result = self.trainer.model().evaluate(task).map_err(|error| self.planned.with_estimate(error))?;
        self.ensure_unchanged()?;
        Ok(result)
    }
}

impl<B: NcclDevice> TrainerEngine<B> {
    /// Checks that the model's files have not changed. To be called before a result is reported: it may have been computed from weights that
    /// were being overwritten.
    fn ensure_unchanged(&mut self) -> Result<(), WorkerError> {
        Ok(self.model.as_mut().map_or(Ok(()), BaseModel::ensure_unchanged)?)
    }
}
