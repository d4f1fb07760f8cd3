//! Loads the base model of a run onto this worker's device.

#[cfg(feature = "cuda")]
use super::profile::{self, StepProfile};
use super::{Engine, TrainerEngine};
use crate::collective::NcclDevice;
use crate::device::Device;
use crate::local::{LocalOverrides, base_model, start_threads};
use crate::memory::{self, MemoryEstimate, Size};
use crate::model::Decoder;
use crate::progress::Progress;
use crate::trainer::Trainer;
use crate::{LOG, WorkerError};
use ballast_basemodel::BaseModel;
#[cfg(any(test, feature = "cuda"))]
use ballast_common::{ErrorCode, Failure};
use ballast_kernels::cpu::{CpuBackend, CpuFootprint};
use ballast_kernels::{Footprint, KernelError, OtherMemory};
use ballast_proto::v1::{NumericsFingerprint, RunSpec};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::net::TcpListener;
use std::sync::Arc;

/// Creates the engine of a run, on the compute thread.
pub type Loader = Box<dyn FnOnce(&RunSpec, &Progress) -> Result<Box<dyn Engine>, WorkerError> + Send>;

/// Loads the run's base model onto the device. Other ranks connect to this worker through `listener`.
///
/// # Errors
/// When the device cannot be used or has too little memory, or the base model is not that of the run.
pub fn load(
    run: &RunSpec,
    overrides: &LocalOverrides,
    listener: TcpListener,
    progress: &Progress,
) -> Result<Box<dyn Engine>, WorkerError> {
    let threads = start_threads(run, overrides);
    match overrides.device.unwrap_or_else(|| Device::of_run(run.device())) {
        Device::Cpu => {
            let storage = crate::device::storage(run)?;
            let backend = CpuBackend::with(threads, storage, crate::device::isa(run, storage)?)?;
            Ok(Box::new(engine(Arc::new(backend), run, overrides, listener, progress)?))
        }
        Device::Cuda(ordinal) => on_cuda(ordinal, run, overrides, listener, progress),
    }
}

#[cfg(feature = "cuda")]
fn on_cuda(
    ordinal: Option<usize>,
    run: &RunSpec,
    overrides: &LocalOverrides,
    listener: TcpListener,
    progress: &Progress,
) -> Result<Box<dyn Engine>, WorkerError> {
    use ballast_kernels::cuda::{CudaBackend, nccl, probe};
    let ordinal = Device::ordinal(ordinal, probe().devices.len(), |name| std::env::var(name).ok())?;
    let storage = crate::device::storage(run)?;
    let backend = Arc::new(CudaBackend::new(ordinal, storage)?);
    // Fail before the other ranks wait for this one.
    if run.workers > 1 && run.collective() != ballast_proto::v1::Collective::Tcp {
        nccl::require()?;
        check_nccl_interface(overrides.insecure, std::env::var(NCCL_INTERFACE).ok().as_deref())?;
    }
    let profile = std::env::var_os(profile::VARIABLE).map(|path| StepProfile::start(&backend, path.into()));
    let mut engine = engine(backend, run, overrides, listener, progress)?;
    engine.profile = profile;
    Ok(Box::new(engine))
}

/// NCCL's variable for the network interfaces it uses: prefixes of their names, or a full name after `=`.
#[cfg(any(test, feature = "cuda"))]
const NCCL_INTERFACE: &str = "NCCL_SOCKET_IFNAME";

/// NCCL listens on any interface, without encryption. As for every other listener, addresses beyond loopback need `--insecure`.
#[cfg(any(test, feature = "cuda"))]
fn check_nccl_interface(insecure: bool, interface: Option<&str>) -> Result<(), Failure> {
    if insecure || matches!(interface, Some("lo" | "=lo")) {
        return Ok(());
    }
    let message = format!(
        "NCCL listens beyond loopback, without TLS and tokens: set {NCCL_INTERFACE}=lo where all workers share a machine, \
         or add --insecure in a network you trust"
    );
    Err(Failure::new(ErrorCode::InsecureBind, message))
}

#[cfg(not(feature = "cuda"))]
fn on_cuda(
    _: Option<usize>,
    _: &RunSpec,
    _: &LocalOverrides,
    _: TcpListener,
    _: &Progress,
) -> Result<Box<dyn Engine>, WorkerError> {
    Err(crate::device::without_cuda().into())
}

/// A backend whose memory use is planned before the model is loaded.
trait PlannedMemory: NcclDevice {
    /// Computes the sizes of its buffers.
    type Sizes: Footprint;

    fn sizes(&self) -> Self::Sizes;

    /// Bytes of the device's memory, and how many of them are used by others than this backend. `None` for host memory.
    fn used_by_others(&self) -> Result<Option<(usize, usize)>, KernelError>;

    /// Allocates the memory for activations, after everything that stays in memory is loaded.
    fn reserve_memory(&self, bytes: usize) -> Result<(), KernelError>;
}

impl PlannedMemory for CpuBackend {
    type Sizes = CpuFootprint;

    fn sizes(&self) -> CpuFootprint {
        self.footprint()
    }

    fn used_by_others(&self) -> Result<Option<(usize, usize)>, KernelError> {
        Ok(None)
    }

    fn reserve_memory(&self, bytes: usize) -> Result<(), KernelError> {
        self.reserve(bytes)
    }
}

#[cfg(feature = "cuda")]
impl PlannedMemory for ballast_kernels::cuda::CudaBackend {
    type Sizes = ballast_kernels::cuda::CudaFootprint;

    fn sizes(&self) -> Self::Sizes {
        self.footprint()
    }

    fn used_by_others(&self) -> Result<Option<(usize, usize)>, KernelError> {
        Self::used_by_others(self).map(Some)
    }

    fn reserve_memory(&self, bytes: usize) -> Result<(), KernelError> {
        self.reserve(bytes)
    }
}

/// Estimates the memory of the run, logs it, and fails if the device has too little: before anything is loaded.
fn plan_memory<B: PlannedMemory>(backend: &B, model: &BaseModel, run: &RunSpec) -> Result<MemoryEstimate, WorkerError> {
    let mut planned = memory::estimate_run(backend.sizes(), model.architecture(), model.stored_weights(), run)?;
    tracing::info!(target: LOG, "memory: about {planned}");
    check_memory(backend, &mut planned)?;
    Ok(planned)
}

/// Checks that the device has enough free memory for the plan and for libraries.
fn check_memory<B: PlannedMemory>(backend: &B, planned: &mut MemoryEstimate) -> Result<(), WorkerError> {
    let Some((bytes, used)) = backend.used_by_others()? else { return Ok(()) };
    planned.check(bytes, used)
}

fn engine<B: PlannedMemory>(
    backend: Arc<B>,
    run: &RunSpec,
    overrides: &LocalOverrides,
    listener: TcpListener,
    progress: &Progress,
) -> Result<TrainerEngine<B>, WorkerError> {
    let model = base_model(run, overrides.model.as_deref())?;
    let mut planned = plan_memory(&*backend, &model, run)?;
    let decoder = Decoder::load_for_sequences_of(memory::longest_sequence(run), &backend, &model);
    let decoder = Arc::new(decoder.map_err(|error| planned.with_estimate(error))?);
    let fingerprint = NumericsFingerprint {
        binary_sha256: binary_sha256()?,
        backend: backend.name().into(),
        arithmetic: backend.arithmetic()?,
        weights_sha256: model.sha256()?,
    };
    let trainer = Trainer::new(Arc::clone(&backend), decoder, run, progress.clone());
    let trainer = trainer.map_err(|error| planned.with_estimate(error))?;
    // Check again: the driver has rounded the weights up to its pages, and other processes may have allocated memory. Without this check NCCL
    // would run out of memory later, with a less helpful message.
    check_memory(&*backend, &mut planned)?;
    if planned.other_memory != OtherMemory::default() {
        let OtherMemory { used, expected } = planned.other_memory;
        tracing::info!(target: LOG,
            "memory: {} of the device are used by others, libraries may take {} more",
            Size(used),
            Size(expected)
        );
    }
    backend.reserve_memory(planned.activations()).map_err(|error| planned.with_estimate(error.into()))?;
    let model = model.has_tensors_out().then_some(model);
    Ok(TrainerEngine { trainer, model, backend, listener, fingerprint, planned, collective: None, profile: None })
}

/// SHA-256 (hex) of the running binary.
fn binary_sha256() -> Result<String, WorkerError> {
    let hash = || {
        let mut hasher = Sha256::new();
        std::io::copy(&mut File::open(std::env::current_exe()?)?, &mut hasher)?;
        Ok::<_, std::io::Error>(hex::encode(hasher.finalize()))
    };
    hash().map_err(|e| WorkerError::Internal(format!("the running binary cannot be hashed: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nccl_needs_insecure_beyond_loopback() {
        for (insecure, interface, allowed) in [
            (false, None, false),
            (false, Some("eth0"), false),
            (false, Some("lo"), true),
            (false, Some("=lo"), true),
            (true, None, true),
        ] {
            let outcome = check_nccl_interface(insecure, interface);
            assert_eq!(outcome.is_ok(), allowed, "{insecure} {interface:?}");
            assert!(outcome.is_ok() || outcome.unwrap_err().code == ErrorCode::InsecureBind);
        }
    }
}
