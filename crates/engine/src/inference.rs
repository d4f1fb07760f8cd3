//! Computes tasks with a base model and an optional adapter, without a run.

use crate::device::{self, Device};
use crate::local::{LocalOverrides, base_model, start_threads};
use crate::lora::{Adapter, LoraLayout};
use crate::model::Decoder;
use crate::progress::Progress;
use crate::tasks::Model;
use crate::{WorkerError, peft};
use ballast_basemodel::{Architecture, BaseModel};
use ballast_kernels::cpu::CpuBackend;
use ballast_kernels::{Backend, Storage};
use ballast_proto::v1::{Dtype, InferenceResult, InferenceTask, NumericsFingerprint, RunSpec};
use std::path::Path;
use std::sync::Arc;

/// Loaded models that compute tasks.
pub trait Models {
    /// Computes a task.
    ///
    /// # Errors
    /// When the task does not fit the models, or the device fails.
    fn compute(&self, task: &InferenceTask, progress: &Progress) -> Result<InferenceResult, WorkerError>;

    /// Backend and arithmetic, which can change the bits of a result.
    ///
    /// # Errors
    /// When the device fails.
    fn numerics(&self) -> Result<NumericsFingerprint, WorkerError>;
}

/// Loads a base model, and the adapter in a directory, onto a device, in f32. `threads` is the number of CPU threads; 0 for all cores. `memory` is that
/// of the machine in bytes: if there is plenty, a CPU answers faster.
///
/// # Errors
/// When the device cannot be used or has too little memory, or the adapter is not for this model.
pub fn load(
    model: &BaseModel,
    adapter: Option<&Path>,
    device: Device,
    threads: usize,
    memory: usize,
) -> Result<Box<dyn Models>, WorkerError> {
    let adapter = adapter.map(|directory| peft::read(directory, model.architecture())).transpose()?;
    let settings = RunSpec { dtype: Dtype::F32.into(), ..RunSpec::default() };
    load_with(&settings, model, adapter, device, threads, memory)
}

/// Loads the base model of a run, and the adapter with these `parameters`.
///
/// # Errors
/// As [`load`], and when the base model is not that of the run.
pub fn load_for_run(
    settings: &RunSpec,
    parameters: Vec<f32>,
    overrides: &LocalOverrides,
) -> Result<Box<dyn Models>, WorkerError> {
    let threads = start_threads(settings, overrides);
    let model = base_model(settings, overrides.model.as_deref())?;
    let layout = settings.lora.as_ref().map(|lora| LoraLayout::new(model.architecture(), lora)).transpose()?;
    let (found, needed) = (parameters.len(), layout.as_ref().map_or(0, LoraLayout::parameters));
    if found != needed {
        return Err(WorkerError::task(format!("its adapter has {found} parameters, the base model needs {needed}")));
    }
    let device = overrides.device.unwrap_or_else(|| Device::of_run(settings.device()));
    // All workers may be on this machine.
    let memory = overrides.memory / settings.workers.max(1) as usize;
    load_with(settings, &model, layout.map(|layout| (layout, parameters)), device, threads, memory)
}

/// [`load`] with the data type and the instruction set of `settings`.
fn load_with(
    settings: &RunSpec,
    model: &BaseModel,
    adapter: Option<peft::Adapter>,
    device: Device,
    threads: usize,
    memory: usize,
) -> Result<Box<dyn Models>, WorkerError> {
    let storage = device::storage(settings)?;
    match device {
        Device::Cpu => {
            let backend = CpuBackend::with(threads, storage, device::isa(settings, storage)?)?;
            let has_room = PLENTY * bytes(model.architecture()) < memory;
            let backend = if has_room { backend.with_packed_weights() } else { backend };
            Ok(Box::new(Loaded::new(Arc::new(backend), model, adapter)?))
        }
        Device::Cuda(ordinal) => on_cuda(model, adapter, ordinal, storage),
    }
}

/// Weights are stored a second time if the machine has this many times their size in f32.
const PLENTY: usize = 3;

/// Size of all linear layers in f32.
fn bytes(architecture: &Architecture) -> usize {
    let layers: usize = architecture.linears().iter().map(|linear| linear.shape[0] * linear.shape[1]).sum();
    size_of::<f32>() * (layers + architecture.vocab_size * architecture.hidden_size)
}

#[cfg(feature = "cuda")]
fn on_cuda(
    model: &BaseModel,
    adapter: Option<peft::Adapter>,
    ordinal: Option<usize>,
    storage: Storage,
) -> Result<Box<dyn Models>, WorkerError> {
    use ballast_kernels::cuda::{CudaBackend, probe};
    let ordinal = Device::ordinal(ordinal, probe().devices.len(), |name| std::env::var(name).ok())?;
    Ok(Box::new(Loaded::new(Arc::new(CudaBackend::new(ordinal, storage)?), model, adapter)?))
}

#[cfg(not(feature = "cuda"))]
fn on_cuda(
    _: &BaseModel,
    _: Option<peft::Adapter>,
    _: Option<usize>,
    _: Storage,
) -> Result<Box<dyn Models>, WorkerError> {
    Err(device::without_cuda().into())
}

struct Loaded<B: Backend> {
    decoder: Decoder<B>,
    adapter: Option<(LoraLayout, B::Reals)>,
    stop_ids: Vec<u32>,
}

impl<B: Backend> Loaded<B> {
    fn new(backend: Arc<B>, model: &BaseModel, adapter: Option<peft::Adapter>) -> Result<Self, WorkerError> {
        let decoder = Decoder::load(&backend, model)?;
        let adapter = match adapter {
            Some((layout, parameters)) => Some((layout, backend.upload_reals(&parameters)?)),
            None => None,
        };
        Ok(Self { decoder, adapter, stop_ids: model.stop_ids() })
    }
}

impl<B: Backend> Models for Loaded<B> {
    fn compute(&self, task: &InferenceTask, progress: &Progress) -> Result<InferenceResult, WorkerError> {
        let adapter = match &self.adapter {
            _ if !task.tuned => None,
            Some((layout, parameters)) => Some(Adapter { layout, parameters, dropout: None }),
            None => return Err(WorkerError::task("it is for the tuned model, and there is no adapter")),
        };
        let kind = task.kind.as_ref().ok_or_else(|| WorkerError::task("it is empty"))?;
        Model { decoder: &self.decoder, adapter, progress }.compute(kind, &self.stop_ids)
    }

    fn numerics(&self) -> Result<NumericsFingerprint, WorkerError> {
        let (backend, arithmetic) = (self.decoder.backend().name().into(), self.decoder.backend().arithmetic()?);
        Ok(NumericsFingerprint { backend, arithmetic, ..NumericsFingerprint::default() })
    }
}
