//! Sums over the micro-batches of a step: first on this rank, then over all ranks.
//!
//! Exact sums add gradients as integers, so the result depends neither on the number of ranks nor on how they divide the work
//! ([`crate::exact`]). Fast sums add them as f32, and send them as f32 or, over NCCL, as bf16: half or a quarter of the traffic, but the bits depend
//! on the number of ranks. Losses and tokens are always summed as integers.
//!
//! The sums of each layer are a separate vector, a bucket. In the last micro-batch of a rank the buckets become complete from the top layer
//! down. Each is reduced at once, while the gradients of the layers below are still being computed.

mod totals;

pub(crate) use totals::Totals;

use crate::WorkerError;
use crate::collective::{DeviceCollective, Operand, Reductions};
use crate::exact::{self, Flags};
use crate::lora::{LayerTensors, LoraLayout};
use crate::micro_batch::LossSum;
use ballast_kernels::{Backend, Segment};
use ballast_proto::v1::{MicroBatch, Reduction, StepShard};

/// Sums of one step.
pub(crate) struct StepSums<B: Backend> {
    gradients: Gradients<B>,
    /// The adapter's tensors in each bucket.
    layers: Vec<LayerTensors>,
    flags: Flags,
    totals: Totals,
    limit_bits: u32,
    /// Flags and totals on the device, for the reduction.
    device_flags: B::Integers,
    device_totals: B::Integers,
}

enum Gradients<B: Backend> {
    Exact {
        buckets: Vec<B::Integers>,
        /// Flags of one micro-batch, one per tensor.
        batch_flags: B::Integers,
        segments: Vec<Segment>,
    },
    Fast {
        /// Parts of the mean gradient.
        buckets: Vec<B::Reals>,
        /// One over the number of loss tokens of the step.
        weight: f32,
        /// The buckets as bf16, if they are reduced in that type.
        wire: Option<Vec<B::Halves>>,
    },
}

impl<B: Backend> StepSums<B> {
    /// Sums for adapters with this layout.
    ///
    /// # Errors
    /// When the device is out of memory, or the run asks for a reduction that this worker does not know.
    pub(crate) fn new(backend: &B, reduction: Reduction, layout: &LoraLayout) -> Result<Self, WorkerError> {
        let (layers, tensors) = (layout.layers().to_vec(), layout.tensors().len());
        let lengths = layers.iter().map(|layer| layer.elements.len());
        let (gradients, tensors) = match reduction {
            Reduction::Exact => {
                let buckets = lengths.map(|len| backend.integers(len)).collect::<Result<_, _>>()?;
                (Gradients::Exact { buckets, batch_flags: backend.integers(tensors)?, segments: Vec::new() }, tensors)
            }
            // Floats have no exponents that a tensor could overflow, so there are no flags per tensor.
            Reduction::Fast | Reduction::FastBf16 => {
                let buckets = lengths.clone().map(|len| backend.reals(len)).collect::<Result<_, _>>()?;
                let wire = || lengths.map(|len| backend.halves(len)).collect::<Result<_, _>>();
                let wire = (reduction == Reduction::FastBf16).then(wire).transpose()?;
                (Gradients::Fast { buckets, weight: 0.0, wire }, 0)
            }
            Reduction::Unspecified => {
                return Err(WorkerError::RunSpec("train.reduction is of a kind unknown to this worker".into()));
            }
        };
        let flags = Flags::new(tensors);
        let device_flags = backend.integers(flags.as_slice().len())?;
        let device_totals = backend.integers(Totals::LENGTH)?;
        Ok(Self { gradients, layers, flags, totals: Totals::default(), limit_bits: 0, device_flags, device_totals })
    }

    /// Begins a step with sums of zero. `all` are the adapter's tensors with their fixed-point exponents.
    pub(crate) fn begin<'a>(
        &'a mut self,
        backend: &'a B,
        collective: &'a mut dyn DeviceCollective<B>,
        shard: &StepShard,
        all: Vec<Segment>,
    ) -> Result<Accumulation<'a, B>, WorkerError> {
        let Self { gradients, layers, flags, totals, limit_bits, device_flags, device_totals } = self;
        flags.begin(shard.step_micro_batches);
        *totals = Totals::default();
        *limit_bits = exact::limit_bits(shard.step_micro_batches);
        let pending = match gradients {
            Gradients::Exact { buckets, batch_flags, segments } => {
                *segments = all;
                buckets.iter_mut().try_for_each(|bucket| backend.clear_integers(bucket))?;
                Pending::Exact { buckets, batch_flags, segments }
            }
            Gradients::Fast { buckets, weight, wire } => {
                *weight = (1.0 / shard.step_loss_tokens as f64) as f32;
                buckets.iter_mut().try_for_each(|bucket| backend.clear_reals(bucket))?;
                Pending::Fast { buckets, weight: *weight, wire: wire.as_deref_mut() }
            }
        };
        let reductions = collective.begin(backend);
        let limit_bits = *limit_bits;
        Ok(Accumulation {
            backend,
            reductions,
            pending,
            layers,
            flags,
            totals,
            limit_bits,
            device_flags,
            device_totals,
        })
    }

    /// Reads the flags and totals of all ranks, after every reduction has succeeded.
    pub(crate) fn read(&mut self, backend: &B) -> Result<(), WorkerError> {
        backend.read_integers(&self.device_flags, self.flags.as_mut_slice())?;
        Ok(backend.read_integers(&self.device_totals, &mut self.totals.0)?)
    }

    /// Flags of the step's micro-batches.
    pub(crate) fn flags(&self) -> &Flags {
        &self.flags
    }

    /// Loss and tokens of the step.
    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Writes the mean gradient of the step to `gradient`.
    pub(crate) fn mean(&self, backend: &B, gradient: &mut B::Reals) -> Result<(), WorkerError> {
        match &self.gradients {
            Gradients::Exact { buckets, segments, .. } => {
                for (sums, layer) in buckets.iter().zip(&self.layers) {
                    let tokens = self.totals.tokens() as f64;
                    backend.fixed_to_gradient(sums, &layer.bucket(segments), tokens, gradient)?;
                }
            }
            Gradients::Fast { wire: Some(wire), .. } => {
                for (mean, layer) in wire.iter().zip(&self.layers) {
                    backend.widen(mean, gradient, layer.elements.start)?;
                }
            }
            Gradients::Fast { buckets, wire: None, .. } => {
                for (mean, layer) in buckets.iter().zip(&self.layers) {
                    backend.copy_reals(mean, gradient, layer.elements.start)?;
                }
            }
        }
        Ok(())
    }
}

/// The sums of a step while micro-batches are added to them, and their reductions.
pub(crate) struct Accumulation<'a, B: Backend> {
    backend: &'a B,
    reductions: Box<dyn Reductions<'a, B> + 'a>,
    pending: Pending<'a, B>,
    layers: &'a [LayerTensors],
    flags: &'a mut Flags,
    totals: &'a mut Totals,
    limit_bits: u32,
    device_flags: &'a mut B::Integers,
    device_totals: &'a mut B::Integers,
}

/// The buckets that are not being reduced yet, from the lowest layer up.
enum Pending<'a, B: Backend> {
    Exact { buckets: &'a mut [B::Integers], batch_flags: &'a mut B::Integers, segments: &'a [Segment] },
    Fast { buckets: &'a mut [B::Reals], weight: f32, wire: Option<&'a mut [B::Halves]> },
}

impl<'a, B: Backend> Accumulation<'a, B> {
    /// To be called before the layers of a micro-batch are added.
    pub(crate) fn begin_micro_batch(&mut self) -> Result<(), WorkerError> {
        self.reductions.check_aborted()?;
        match &mut self.pending {
            Pending::Exact { batch_flags, .. } => Ok(self.backend.clear_integers(batch_flags)?),
            Pending::Fast { .. } => Ok(()),
        }
    }

    /// Adds one layer of a micro-batch's gradient, and starts its reduction if this is the rank's `last` micro-batch. Layers come from the top down.
    pub(crate) fn add_layer(&mut self, layer: usize, gradient: &B::Reals, last: bool) -> Result<(), WorkerError> {
        self.reductions.check_aborted()?;
        let (backend, tensors) = (self.backend, &self.layers[layer]);
        match &mut self.pending {
            Pending::Exact { buckets, batch_flags, segments } => {
                let (bucket, sums) = (tensors.bucket(segments), &mut buckets[layer]);
                backend.accumulate_fixed(gradient, &bucket, self.limit_bits, sums, batch_flags)?;
            }
            Pending::Fast { buckets, weight, .. } => {
                backend.add_scaled(&mut buckets[layer], *weight, gradient, tensors.elements.start)?;
            }
        }
        if last { self.reduce_down_to(layer) } else { Ok(()) }
    }

    /// To be called after all layers of a micro-batch, with its summed loss and the number of its loss tokens.
    pub(crate) fn end_micro_batch(
        &mut self,
        batch: &MicroBatch,
        LossSum { sum, terms }: LossSum,
        tokens: usize,
    ) -> Result<(), WorkerError> {
        let loss = exact::loss_to_fixed(sum, self.limit_bits);
        let mut tensor_flags = Vec::new();
        if let Pending::Exact { batch_flags, segments, .. } = &mut self.pending {
            tensor_flags.resize(segments.len(), 0);
            self.backend.read_integers(batch_flags, &mut tensor_flags)?;
        }
        self.flags.merge(batch.index, &tensor_flags, loss.is_some());
        self.totals.add(batch.stream(), loss, terms, tokens);
        Ok(())
    }

    /// Starts the reduction of the remaining buckets, from the top layer down to this one.
    fn reduce_down_to(&mut self, layer: usize) -> Result<(), WorkerError> {
        while let Some(operand) = self.pending.pop_from(layer, self.backend)? {
            self.reductions.enqueue(operand)?;
        }
        Ok(())
    }

    /// Starts all remaining reductions. Every rank calls this once per step, also without micro-batches, and then waits for the reductions.
    pub(crate) fn finish(mut self) -> Result<Box<dyn Reductions<'a, B> + 'a>, WorkerError> {
        self.reduce_down_to(0)?;
        self.backend.write_integers(self.device_flags, self.flags.as_slice())?;
        self.backend.write_integers(self.device_totals, &self.totals.0)?;
        self.reductions.enqueue(Operand::Max(self.device_flags))?;
        self.reductions.enqueue(Operand::Sum(self.device_totals))?;
        Ok(self.reductions)
    }
}

impl<'a, B: Backend> Pending<'a, B> {
    /// Removes and returns the topmost bucket, if it belongs to `layer` or one above.
    fn pop_from(&mut self, layer: usize, backend: &B) -> Result<Option<Operand<'a, B>>, WorkerError> {
        match self {
            Self::Exact { buckets, .. } => Ok(pop(buckets, layer).map(Operand::Sum)),
            Self::Fast { buckets, wire: None, .. } => Ok(pop(buckets, layer).map(Operand::SumReals)),
            Self::Fast { buckets, wire: Some(wire), .. } => match (pop(buckets, layer), pop(wire, layer)) {
                (Some(sums), Some(sent)) => {
                    backend.narrow(sums, sent)?;
                    Ok(Some(Operand::SumHalves(sent)))
                }
                _ => Ok(None),
            },
        }
    }
}

fn pop<'a, T>(buckets: &mut &'a mut [T], layer: usize) -> Option<&'a mut T> {
    if buckets.len() <= layer { None } else { buckets.split_off_last_mut() }
}
