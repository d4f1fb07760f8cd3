//! Estimates the device memory of a run before it starts.
//!
//! There is no formula. The estimate runs the code of training ([`ForwardBackward`]) with the largest micro-batch of the run, on a backend that
//! only counts bytes ([`DryRun`]). So it is always up to date with that code.

mod estimate;
mod micro_batch_size;

use crate::WorkerError;
use crate::device::Device;
use crate::initial::Reference;
use crate::lora::{Adapter, DropoutKey, LoraLayout};
use crate::micro_batch::{BetweenPasses, ForwardBackward, Work};
use crate::model::{Decoder, Keep};
use crate::objective::Objectives;
use crate::progress::Progress;
use crate::state::TrainingState;
use crate::sums::StepSums;
use ballast_basemodel::{Architecture, StoredWeights};
use ballast_kernels::cpu::CpuFootprint;
use ballast_kernels::dry_run::{DryRun, Held};
use ballast_kernels::{Buffers, Footprint, FrozenWeight, KernelError, Storage};
use ballast_proto::v1::{Collective, Reduction, RunSpec};
use std::sync::Arc;

pub use estimate::{MemoryEstimate, Size};
pub use micro_batch_size::MicroBatchSize;

/// Copies of the training state in host memory while a checkpoint is uploaded: the copy itself, and the files made from it. A second copy exists only
/// when checkpoints are made faster than they are uploaded.
const COPIES: usize = 2;
/// Approximate memory of a worker that has loaded nothing yet.
const PROGRAM: usize = 24 << 20;

/// Vectors of a copied state: parameters and both moments.
const MOMENTS_AND_PARAMETERS: usize = 3;

/// One part in so many is added to the slab: smaller micro-batches can leave larger gaps.
const MARGIN: usize = 32;

/// Estimates a run for a device, which this machine need not have. `threads` is the number of CPU threads.
///
/// # Errors
/// [`WorkerError::RunSpec`] for a run that cannot be trained; [`ErrorCode::DeviceUnusable`] for a CUDA device when this `ballast` was built without
/// CUDA.
pub fn of_run(
    run: &RunSpec,
    architecture: &Architecture,
    stored: StoredWeights,
    device: Device,
    threads: usize,
) -> Result<MemoryEstimate, WorkerError> {
    let storage = crate::device::storage(run)?;
    match device {
        Device::Cpu => estimate_run(CpuFootprint { threads, storage }, architecture, stored, run),
        Device::Cuda(_) => on_cuda(run, architecture, stored),
    }
}

#[cfg(feature = "cuda")]
fn on_cuda(run: &RunSpec, architecture: &Architecture, stored: StoredWeights) -> Result<MemoryEstimate, WorkerError> {
    let storage = crate::device::storage(run)?;
    estimate_run(ballast_kernels::cuda::CudaFootprint { storage }, architecture, stored, run)
}

#[cfg(not(feature = "cuda"))]
fn on_cuda(_: &RunSpec, _: &Architecture, _: StoredWeights) -> Result<MemoryEstimate, WorkerError> {
    Err(crate::device::without_cuda().into())
}

/// Upper bound of the length of the run's sequences, in tokens.
pub(crate) fn longest_sequence(run: &RunSpec) -> usize {
    match run.longest_sequence_tokens {
        0 => usize::MAX,
        tokens => usize::try_from(tokens).unwrap_or(usize::MAX),
    }
}

/// Estimates a run for a backend with these buffer sizes.
pub(crate) fn estimate_run<F: Footprint>(
    footprint: F,
    architecture: &Architecture,
    stored: StoredWeights,
    run: &RunSpec,
) -> Result<MemoryEstimate, WorkerError> {
    let lora = run.lora.as_ref().ok_or_else(|| WorkerError::RunSpec("lora is missing".into()))?;
    let layout = LoraLayout::new(architecture, lora)?;
    let architecture = &architecture.for_sequences_of(longest_sequence(run));
    let largest = run.largest_micro_batch.as_ref();
    let largest = largest.ok_or_else(|| WorkerError::RunSpec("largest_micro_batch is missing".into()))?;
    // The same condition as in `Trainer::check`.
    let shares_prefixes =
        footprint.prefix_gradients(0).is_some() && crate::model::shares_prefixes(architecture) && !layout.drops();
    let keep = if run.activation_checkpointing { Keep::Inputs } else { Keep::Everything };
    let other_memory = footprint.other_memory(run.workers > 1 && run.collective() != Collective::Tcp);
    let size = MicroBatchSize::new(largest, shares_prefixes, keep);
    Ok(MemoryEstimate { other_memory, ..estimate(footprint, architecture, stored, &layout, size, run)? })
}

/// Estimates training of this adapter, with the objectives of `run`, for a backend with these buffer sizes.
///
/// # Errors
/// [`WorkerError::Kernel`] when the sizes exceed the address space.
pub fn estimate<F: Footprint>(
    footprint: F,
    architecture: &Architecture,
    stored: StoredWeights,
    layout: &LoraLayout,
    micro_batch: MicroBatchSize,
    run: &RunSpec,
) -> Result<MemoryEstimate, WorkerError> {
    let storage = if stored.bf16 { Storage::Bf16 } else { Storage::F32 };
    let files = if footprint.own_weight(storage) == 0 { stored.bytes } else { 0 };
    // Memory-mapped weights take no memory of the worker; converted to a narrower type, they would.
    let narrower = footprint.has_narrower() && (files == 0 || stored.bf16);
    let other_memory = footprint.other_memory(false);
    let backend = Arc::new(DryRun::new(footprint)?);
    let workspace = backend.extent().in_use;
    let zeros = |_: &str, shape: &[usize]| Ok(FrozenWeight::zeros(shape.iter().product(), storage));
    let decoder = Decoder::from_weights(&backend, architecture, &zeros)?;
    let weights = backend.extent().in_use - workspace;
    let (parameters, tensors) = (layout.parameters(), layout.tensors().len());
    let state = TrainingState::fresh(&*backend, layout, 0, run.ema)?;
    let _reference = Reference::allocate(&*backend, layout, run)?;
    // Exact sums take at least as much memory as fast ones.
    let _sums = StepSums::new(&*backend, Reduction::Exact, layout)?;
    let mut gradient = backend.reals(parameters)?;
    let resident = backend.extent().in_use;
    backend.reserve();
    let segments = backend.footprint().segments(parameters, tensors);
    let _segments = backend.hold(segments)?;
    let adapter = Adapter { layout, parameters: &state.parameters, dropout: Some(DropoutKey { seed: 0, step: 1 }) };
    let (packed, progress) = (micro_batch.packed(), Progress::new());
    let prefix_gradients = micro_batch.prefix_gradients(backend.footprint(), architecture);
    let mut probe = MemoryProbe { kept: 0, prefix_gradients, held: None };
    let (keep, progress) = (micro_batch.keep, &progress);
    let passes = ForwardBackward { decoder: &decoder, adapter: &adapter, reference: None, keep, progress };
    for mut objective in Objectives::new(run)?.into_each() {
        // Without sequences, no reference is computed for single samples. That takes less memory than the pass of the trained model.
        let work = Work { sequences: &[], packed: &packed, objective: &mut *objective, factor: 1.0 };
        passes.run(work, &mut gradient, &mut |_, _| Ok(()), &mut probe)?;
        probe.held = None;
    }
    let kept = probe.kept - resident;
    let extent = backend.extent();
    let activations = extent.peak - resident;
    Ok(MemoryEstimate {
        files,
        weights,
        adapter: resident - weights - workspace,
        workspace,
        kept,
        transient: activations - kept,
        gaps: extent.slab.saturating_sub(activations) + extent.slab / MARGIN,
        other_memory,
        copies: COPIES * (MOMENTS_AND_PARAMETERS + usize::from(run.ema.is_some())) * parameters * size_of::<f32>(),
        program: PROGRAM,
        micro_batch,
        narrower,
    })
}

/// Measures the memory that a micro-batch takes between forward and backward pass.
struct MemoryProbe {
    /// Bytes in use after the forward pass.
    kept: usize,
    /// Bytes that the backward pass takes for gradients of a shared prefix.
    prefix_gradients: usize,
    /// Those bytes, while they are counted.
    held: Option<Held>,
}

impl<F: Footprint> BetweenPasses<DryRun<F>> for MemoryProbe {
    fn after_forward(&mut self, backend: &DryRun<F>) {
        self.kept = self.kept.max(backend.extent().in_use);
    }

    fn before_backward(
        &mut self,
        backend: &DryRun<F>,
        d_hidden: <DryRun<F> as Buffers>::Activations,
        _: usize,
        _: usize,
    ) -> Result<<DryRun<F> as Buffers>::Activations, KernelError> {
        self.held = Some(backend.hold(self.prefix_gradients)?);
        Ok(d_hidden)
    }
}
