//! Collectives over NCCL, between CUDA devices.

use super::{AbortHandle, CollectiveError, DeviceCollective};
use crate::WorkerError;
use crate::progress::Progress;
use ballast_kernels::Backend;
use ballast_kernels::cpu::CpuBackend;
use ballast_proto::CommunicatorSecret;
use std::sync::Arc;
use std::time::Duration;

/// What one rank needs to join the NCCL communicator of a generation.
#[derive(Debug)]
pub struct NcclSetup {
    /// The secret with which the ranks connect, created by rank 0.
    pub id: CommunicatorSecret,
    /// This process's rank.
    pub rank: usize,
    /// Ranks in the generation.
    pub world_size: usize,
    /// Time limit for connecting. Reductions have none, as in [`RingConfig`](super::RingConfig).
    pub timeout: Duration,
    /// Aborts connecting and the reductions.
    pub abort: AbortHandle,
    /// Ticked when a reduction is complete.
    pub progress: Progress,
}

/// A backend whose ranks may be able to connect over NCCL.
pub(crate) trait NcclDevice: Backend {
    /// Creates a secret with which the ranks of a generation connect.
    ///
    /// # Errors
    /// When NCCL is not available.
    fn communicator_id() -> Result<CommunicatorSecret, WorkerError>;

    /// Connects to the other ranks.
    ///
    /// # Errors
    /// When they do not connect in time, the generation was aborted, or NCCL fails.
    fn connect(backend: &Arc<Self>, setup: NcclSetup) -> Result<Box<dyn DeviceCollective<Self>>, WorkerError>;
}

#[cfg(feature = "cuda")]
mod cuda {
    use super::{Arc, CommunicatorSecret, NcclDevice, NcclSetup};
    use crate::WorkerError;
    use crate::collective::{AbortHandle, CollectiveError, DeviceCollective, Operand, Reductions};
    use crate::memory::Size;
    use crate::progress::Progress;
    use ballast_kernels::Buffers as _;
    use ballast_kernels::cuda::CudaBackend;
    use ballast_kernels::cuda::nccl::{
        Batch, Communicator, CommunicatorAbort, CommunicatorError, CommunicatorId, Member, Reduction,
    };
    use bytes::Bytes;

    /// The ranks of a generation, over NCCL.
    struct NcclRanks {
        communicator: Communicator,
        abort: AbortHandle,
        progress: Progress,
    }

    impl NcclDevice for CudaBackend {
        fn communicator_id() -> Result<CommunicatorSecret, WorkerError> {
            Ok(Bytes::copy_from_slice(&CommunicatorId::new().map_err(failed)?.to_bytes()).into())
        }

        fn connect(backend: &Arc<Self>, setup: NcclSetup) -> Result<Box<dyn DeviceCollective<Self>>, WorkerError> {
            let NcclSetup { id, rank, world_size, timeout, abort, progress } = setup;
            let id = CommunicatorId::try_from(id.reveal()).map_err(failed)?;
            let communicator_abort = CommunicatorAbort::new();
            abort.on_abort({
                let communicator_abort = communicator_abort.clone();
                move |reason| communicator_abort.abort(reason)
            });
            let member = Member { rank, world_size };
            let (free, _) = backend.device_memory()?;
            let mut communicator =
                Communicator::new(backend, &id, member, timeout, &communicator_abort).map_err(failed)?;
            progress.tick();
            // NCCL opens its connections in the first collective, which waits for all ranks. Do that here, where all ranks connect, and not in the
            // middle of a step.
            let mut unused = backend.integers(1)?;
            communicator.all_reduce(Reduction::sum(&mut unused), || progress.tick()).map_err(failed)?;
            communicator.wait_for_slow_ranks();
            let taken = free.saturating_sub(backend.device_memory()?.0);
            tracing::info!(target: crate::LOG, "memory: the communicator has taken {} of the device", Size(taken));
            Ok(Box::new(NcclRanks { communicator, abort, progress }))
        }
    }

    impl DeviceCollective<CudaBackend> for NcclRanks {
        fn begin<'a>(&'a mut self, _: &'a CudaBackend) -> Box<dyn Reductions<'a, CudaBackend> + 'a> {
            Box::new(NcclReductions { batch: self.communicator.batch(), abort: &self.abort, progress: &self.progress })
        }
    }

    /// Reductions on the communicator's stream, concurrent with the backend's computations.
    struct NcclReductions<'a> {
        batch: Batch<'a>,
        abort: &'a AbortHandle,
        progress: &'a Progress,
    }

    impl<'a> Reductions<'a, CudaBackend> for NcclReductions<'a> {
        fn enqueue(&mut self, operand: Operand<'a, CudaBackend>) -> Result<(), WorkerError> {
            let reduction = match operand {
                Operand::Sum(values) => Reduction::sum(values),
                Operand::Max(values) => Reduction::max(values),
                Operand::SumReals(values) => Reduction::sum_reals(values),
                Operand::SumHalves(values) => Reduction::sum_halves(values),
            };
            self.batch.enqueue(reduction.in_pieces_of(PIECE)).map_err(failed)
        }

        fn check_aborted(&self) -> Result<(), WorkerError> {
            Ok(self.abort.check()?)
        }

        fn wait(self: Box<Self>) -> Result<(), WorkerError> {
            let Self { batch, progress, .. } = *self;
            batch.wait(|| progress.tick()).map_err(failed)
        }
    }

    /// Elements of one collective: enough to keep NCCL busy, few enough that a long reduction shows its progress.
    const PIECE: usize = 1 << 24;

    fn failed(error: CommunicatorError) -> WorkerError {
        match error {
            CommunicatorError::Aborted { reason, .. } => CollectiveError::Aborted(reason).into(),
            CommunicatorError::Device { source, .. } => source.into(),
            CommunicatorError::Broken { .. } => CollectiveError::Broken.into(),
            other => CollectiveError::Nccl(other.to_string()).into(),
        }
    }
}

impl NcclDevice for CpuBackend {
    fn communicator_id() -> Result<CommunicatorSecret, WorkerError> {
        Err(cpu().into())
    }

    fn connect(_: &Arc<Self>, _: NcclSetup) -> Result<Box<dyn DeviceCollective<Self>>, WorkerError> {
        Err(cpu().into())
    }
}

fn cpu() -> CollectiveError {
    CollectiveError::Setup("NCCL connects CUDA devices, but this worker computes on the CPU".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_debug_output_does_not_show_the_secret() {
        let id = CommunicatorSecret::from(bytes::Bytes::from_static(&[b'S'; 128]));
        let (timeout, abort, progress) = (Duration::from_secs(1), AbortHandle::new(), Progress::new());
        let setup = NcclSetup { id, rank: 1, world_size: 2, timeout, abort, progress };
        let shown = format!("{setup:?}");
        assert!(shown.contains("world_size: 2") && !shown.contains("SS") && !shown.contains("83"), "{shown}");
    }
}
