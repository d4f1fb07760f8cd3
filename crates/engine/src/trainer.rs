//! The step loop.
//!
//! A step is a pure function of the state before it and of the step's micro-batches. It depends neither on the number of ranks nor on which rank
//! trains which micro-batch.

use crate::WorkerError;
use crate::collective::{DeviceCollective, Reductions};
use crate::exact::{self, StepCheck};
use crate::initial::Reference;
use crate::lora::{Adapter, DropoutKey, LoraLayout};
use crate::micro_batch::{ForwardBackward, Work};
use crate::model::{Decoder, Keep};
use crate::nonfinite::{self, InjectedNan};
use crate::objective::Objectives;
use crate::optimizer::Optimizer;
use crate::packed::{Packed, Prefix};
use crate::progress::Progress;
use crate::schedule::Schedule;
use crate::state::TrainingState;
use crate::sums::{StepSums, Totals};
use crate::tasks::Model;
use crate::timing::Clock;
use ballast_common::fault;
use ballast_kernels::Backend;
use ballast_proto::v1::{Measured, MicroBatch, NonFinite, Phase, RunSpec, StepShard, Stream, StreamLoss};
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use crate::state::{ExportedState, StateCopy};

/// Result of one step. Equal on all ranks, except for the seconds and `rank_tokens`.
#[derive(Clone, Debug, PartialEq)]
pub struct StepOutcome {
    /// Mean loss of the task, in nats per token or pair. For a skipped step, over the micro-batches whose loss was finite; 0 if there were none.
    pub loss: f64,
    /// The same for each other stream of the step.
    pub streams: Vec<StreamLoss>,
    /// Tokens over which these losses were taken.
    pub loss_tokens: u64,
    /// Tokens of the whole step.
    pub tokens: u64,
    /// Tokens of this rank.
    pub rank_tokens: u64,
    /// Global gradient norm before clipping; 0 when the step was skipped.
    pub grad_norm: f64,
    /// Learning rate of the step.
    pub learning_rate: f64,
    /// SHA-256 over updates, adapter, moments and exponents after the step.
    pub state_sha256: [u8; 32],
    /// Seconds spent computing.
    pub compute_seconds: f64,
    /// Seconds spent in collectives.
    pub reduce_seconds: f64,
    /// Seconds spent on this rank's own micro-batches, without waiting for other ranks.
    pub own_seconds: f64,
    /// How often the step was recomputed because a gradient overflowed its fixed-point exponent.
    pub recomputed: u32,
    /// Micro-batches whose loss or gradient was not finite, ascending. If there are any, the step was skipped.
    pub not_finite: Vec<NonFinite>,
    /// Values of the states before and after the step, if the shard asked for them.
    pub measured: Vec<Measured>,
}

/// One rank's trainer.
pub struct Trainer<B: Backend> {
    backend: Arc<B>,
    decoder: Arc<Decoder<B>>,
    layout: LoraLayout,
    optimizer: Optimizer,
    schedule: Schedule,
    /// Whether a step whose loss or gradient is not finite is skipped instead of failing.
    skip_non_finite: bool,
    seed: u64,
    keep: Keep,
    objectives: Objectives<B>,
    reference: Option<Reference<B>>,
    progress: Progress,
    state: TrainingState<B>,
    /// Gradient of one micro-batch, then the mean gradient of the step.
    gradient: B::Reals,
    /// Sums over this rank's micro-batches, then over those of all ranks.
    sums: StepSums<B>,
}

impl<B: Backend> Trainer<B> {
    /// A trainer at step 0, with an adapter initialized from the run's seed.
    ///
    /// # Errors
    /// When the run cannot be trained on this model, or the device is out of memory.
    pub fn new(
        backend: Arc<B>,
        decoder: Arc<Decoder<B>>,
        run: &RunSpec,
        progress: Progress,
    ) -> Result<Self, WorkerError> {
        let missing = |what: &str| WorkerError::RunSpec(format!("{what} is missing"));
        let lora = run.lora.as_ref().ok_or_else(|| missing("lora"))?;
        let optimizer = run.optimizer.as_ref().ok_or_else(|| missing("optimizer"))?;
        let schedule = run.schedule.as_ref().ok_or_else(|| missing("schedule"))?;
        let layout = LoraLayout::new(decoder.architecture(), lora)?;
        Ok(Self {
            optimizer: Optimizer::new(optimizer)?,
            schedule: Schedule::new(schedule, optimizer.learning_rate, run.total_steps)?,
            skip_non_finite: run.skip_non_finite,
            seed: run.seed,
            keep: if run.activation_checkpointing { Keep::Inputs } else { Keep::Everything },
            objectives: Objectives::new(run)?,
            reference: Reference::allocate(&*backend, &layout, run)?,
            progress,
            state: TrainingState::fresh(&*backend, &layout, run.seed, run.ema)?,
            gradient: backend.reals(layout.parameters())?,
            sums: StepSums::new(&*backend, run.reduction(), &layout)?,
            backend,
            decoder,
            layout,
        })
    }

    /// Trains one step: this rank's micro-batches are in the shard, the others are trained by the other ranks.
    ///
    /// # Errors
    /// See [`WorkerError`]. The state changes only after all reductions have succeeded; after an error it is as before.
    pub fn step(
        &mut self,
        shard: &StepShard,
        collective: &mut dyn DeviceCollective<B>,
    ) -> Result<StepOutcome, WorkerError> {
        let micro_batches = self.check(shard)?;
        let wanted = shard.measurements.as_ref();
        let before = wanted
            .filter(|wanted| wanted.before)
            .map(|wanted| self.model().measure(wanted, self.applied_step(), collective))
            .transpose()?;
        let mut clock = Clock::default();
        let mut exponents = self.state.exponents.clone();
        let (progress, mut recomputed) = (self.progress.clone(), 0);

        let mut not_finite = loop {
            progress.set_phase(Phase::Compute);
            fault::point("compute", shard.step);
            let mut own = Duration::ZERO;
            let reductions =
                clock.compute(|| self.accumulate(shard, &micro_batches, &exponents, collective, &mut own))?;
            clock.own += own;
            fault::point("reduce", shard.step);
            clock.reduce(|| reductions.wait())?;
            self.sums.read(&self.backend)?;
            match self.sums.flags().check(&exponents) {
                StepCheck::InRange => break Vec::new(),
                StepCheck::TooLarge { exponents: lowered } => exponents = lowered,
                StepCheck::NotFinite { micro_batches } => break micro_batches,
            }
            recomputed += 1;
            if recomputed > MAX_RECOMPUTED {
                return Err(WorkerError::Internal(format!("step {}: gradients fit no exponent", shard.step)));
            }
        };

        self.progress.set_phase(Phase::Apply);
        fault::point("apply", shard.step);
        let totals = self.totals(shard)?;
        let norm = if not_finite.is_empty() { clock.compute(|| self.apply(shard, &exponents))? } else { None };
        if norm.is_none() {
            if not_finite.is_empty() {
                not_finite = nonfinite::any_gradient(shard);
            }
            self.skip(shard, &not_finite)?;
        }
        let state_sha256 = self.state.sha256(&self.backend)?;
        let after = wanted
            .filter(|wanted| wanted.after)
            .map(|wanted| self.model().measure(wanted, self.applied_step(), collective))
            .transpose()?;
        let of_stream = |stream: &Stream| Some(StreamLoss { stream: (*stream).into(), loss: totals.mean(*stream)? });
        Ok(StepOutcome {
            loss: totals.mean(Stream::Task).unwrap_or(0.0),
            streams: Stream::ALL.iter().filter(|stream| **stream != Stream::Task).filter_map(of_stream).collect(),
            loss_tokens: totals.finite_tokens(),
            tokens: shard.step_tokens,
            rank_tokens: micro_batches.iter().map(|packed| packed.tokens).sum(),
            grad_norm: norm.unwrap_or(0.0),
            learning_rate: self.schedule.learning_rate(shard.step),
            state_sha256,
            compute_seconds: clock.computing.as_secs_f64(),
            reduce_seconds: clock.reducing.as_secs_f64(),
            own_seconds: clock.own.as_secs_f64(),
            recomputed,
            not_finite,
            measured: before.into_iter().chain(after).collect(),
        })
    }

    /// Checks that the shard is valid and of the next step. Returns its packed micro-batches.
    fn check(&self, shard: &StepShard) -> Result<Vec<Packed>, WorkerError> {
        let refuse = |detail: String| Err(WorkerError::Shard { what: format!("shard of step {}", shard.step), detail });
        let next = self.state.step + 1;
        if shard.step != next {
            return refuse(format!("the next step is {next}"));
        }
        if shard.step_loss_tokens == 0 {
            return refuse("no token of the step bears loss".into());
        }
        if shard.step_micro_batches > MAX_MICRO_BATCHES {
            return refuse(format!(
                "{} micro-batches; at most {MAX_MICRO_BATCHES} are allowed",
                shard.step_micro_batches
            ));
        }
        if let Some(batch) = shard.micro_batches.iter().find(|batch| batch.index >= shard.step_micro_batches) {
            return refuse(format!("micro-batch {} of {}", batch.index, shard.step_micro_batches));
        }
        // With dropout, a common prefix cannot be shared: every sequence has its own mask.
        let prefix = if self.layout.drops() { Prefix::Repeated } else { Prefix::on(&self.decoder) };
        let pack = |batch: &MicroBatch| Packed::new(&batch.sequences, self.decoder.architecture(), prefix);
        shard.micro_batches.iter().map(pack).collect::<Result<_, _>>().or_else(refuse)
    }

    /// Adds up the gradients of this rank's micro-batches, and the time that this takes in `own`. Returns the reductions over all ranks, which
    /// have begun.
    fn accumulate<'a>(
        &'a mut self,
        shard: &StepShard,
        micro_batches: &[Packed],
        exponents: &[i32],
        collective: &'a mut dyn DeviceCollective<B>,
        own: &mut Duration,
    ) -> Result<Box<dyn Reductions<'a, B> + 'a>, WorkerError> {
        let Self { backend, decoder, layout, state, sums, gradient, progress, objectives, reference, .. } = self;
        let mut sums = sums.begin(backend, collective, shard, layout.segments(exponents))?;
        let dropout = Some(DropoutKey { seed: self.seed, step: shard.step });
        let adapter = Adapter { layout, parameters: &state.parameters, dropout };
        let reference =
            reference.as_ref().map(|initial| Adapter { layout, parameters: &initial.parameters, dropout: None });
        let passes =
            ForwardBackward { decoder, adapter: &adapter, reference: reference.as_ref(), keep: self.keep, progress };
        let packed = micro_batches.iter().zip(&shard.micro_batches);
        let mut scored = packed.filter(|(packed, _)| !packed.targets.is_empty()).peekable();
        while let Some((packed, batch)) = scored.next() {
            let last = scored.peek().is_none();
            let began = Instant::now();
            sums.begin_micro_batch()?;
            let on_layer = &mut |layer, gradient: &B::Reals| sums.add_layer(layer, gradient, last);
            let (objective, factor) = objectives.of(batch.stream(), &shard.streams)?;
            let work = Work { sequences: &batch.sequences, packed, objective, factor };
            let mut injected = InjectedNan::into_batch(batch);
            let mut loss = passes.run(work, gradient, on_layer, &mut injected)?;
            loss.sum = injected.loss(loss.sum);
            sums.end_micro_batch(batch, loss, packed.targets.len())?;
            fault::drag("compute");
            *own += began.elapsed();
        }
        // Enqueueing the last reductions may wait for other ranks.
        progress.set_phase(Phase::Reduce);
        sums.finish()
    }

    /// Loss and tokens of all ranks, checked against the plan.
    fn totals(&self, shard: &StepShard) -> Result<Totals, WorkerError> {
        let totals = self.sums.totals();
        if u64::try_from(totals.tokens()) != Ok(shard.step_loss_tokens) {
            let planned = shard.step_loss_tokens;
            return Err(WorkerError::TokenCount { step: shard.step, reduced: totals.tokens(), planned });
        }
        Ok(totals)
    }

    /// Computes the mean gradient from the reduced sums and updates the adapter. Returns the gradient's norm, or `None` without an update if it is
    /// not finite. Only float sums can lead to that: exact sums have flags for it.
    fn apply(&mut self, shard: &StepShard, exponents: &[i32]) -> Result<Option<f64>, WorkerError> {
        let backend = &*self.backend;
        let segments = self.layout.segments(exponents);
        self.sums.mean(backend, &mut self.gradient)?;
        let grad_norm = backend.squared_norm(&self.gradient)?.sqrt();
        if !grad_norm.is_finite() {
            return if self.skip_non_finite { Ok(None) } else { Err(nonfinite::error_of_the_sum(shard)) };
        }
        let largest = backend.max_abs(&self.gradient, &segments)?;

        let learning_rate = self.schedule.learning_rate(shard.step);
        let update = self.optimizer.update(self.state.updates + 1, learning_rate, grad_norm);
        let TrainingState { parameters, first_moment, second_moment, .. } = &mut self.state;
        backend.adamw(parameters, &self.gradient, first_moment, second_moment, &update)?;
        self.state.exponents = exact::next_exponents(&largest, shard.step_loss_tokens);
        self.state.step = shard.step;
        self.state.updates += 1;
        self.state.update_average(backend)?;
        Ok(Some(grad_norm))
    }

    /// Skips a step whose loss or gradient is not finite: counts it, and changes nothing else.
    fn skip(&mut self, shard: &StepShard, not_finite: &[NonFinite]) -> Result<(), WorkerError> {
        if !self.skip_non_finite {
            return Err(nonfinite::error(shard, not_finite));
        }
        self.state.step = shard.step;
        Ok(())
    }

    /// SHA-256 over updates, adapter, moments and exponents.
    ///
    /// # Errors
    /// When the device fails.
    pub fn state_sha256(&self) -> Result<[u8; 32], WorkerError> {
        self.state.sha256(&self.backend)
    }

    /// The state as files.
    ///
    /// # Errors
    /// When the device fails.
    pub fn export_state(&self) -> Result<ExportedState, WorkerError> {
        self.copy_state()?.export()
    }

    /// Copies the state. This is the part of an export that must happen between two steps.
    ///
    /// # Errors
    /// When the device fails.
    pub fn copy_state(&self) -> Result<StateCopy, WorkerError> {
        self.state.copy(&self.backend, &self.layout)
    }

    /// Returns to step 0, with the adapter initialized from the run's seed.
    ///
    /// # Errors
    /// When the device fails.
    pub fn reset(&mut self) -> Result<(), WorkerError> {
        self.state.reset(&self.backend, &self.layout, &self.layout.initial_parameters(self.seed))
    }

    /// Replaces the state with one exported after `step`. If the run starts from an adapter, that is among the files; at step 0 it is the only one.
    ///
    /// # Errors
    /// [`WorkerError::State`] when the files are invalid; the state is then as before. When the device fails, the state is lost.
    pub fn import_state(&mut self, step: u64, files: &[(String, Bytes)]) -> Result<(), WorkerError> {
        match self.reference.as_mut().map(|reference| reference.import(&self.backend, files)).transpose()? {
            Some(initial) if step == 0 => self.state.reset(&self.backend, &self.layout, &initial),
            _ => self.state.import(&*self.backend, &self.layout, step, files),
        }
    }

    /// Number of the last step, trained or skipped.
    #[must_use]
    pub fn applied_step(&self) -> u64 {
        self.state.step
    }

    /// The position of every adapter parameter in the flat vector.
    #[must_use]
    pub fn layout(&self) -> &LoraLayout {
        &self.layout
    }

    /// The mean gradient of the last step, before clipping, in the order of [`Trainer::layout`].
    ///
    /// # Errors
    /// When the device fails.
    pub fn last_gradient(&self) -> Result<Vec<f32>, WorkerError> {
        Ok(self.backend.read_reals(&self.gradient)?)
    }

    /// The base model.
    #[must_use]
    pub fn decoder(&self) -> &Decoder<B> {
        &self.decoder
    }

    /// The current adapter, for evaluation.
    #[must_use]
    pub fn adapter(&self) -> Adapter<'_, B> {
        Adapter { layout: &self.layout, parameters: &self.state.parameters, dropout: None }
    }

    /// The tuned model as it is now, for tasks.
    #[must_use]
    pub fn model(&self) -> Model<'_, B> {
        Model { decoder: &self.decoder, adapter: Some(self.adapter()), progress: &self.progress }
    }

    /// The counter that this trainer ticks.
    #[must_use]
    pub fn progress(&self) -> &Progress {
        &self.progress
    }
}

/// One recomputation is enough: the flags say by how much every value was too large, and the recomputed values are the same.
const MAX_RECOMPUTED: u32 = 1;

/// The limit of `train.global_batch`. It also bounds the list of micro-batches in [`nonfinite::any_gradient`].
const MAX_MICRO_BATCHES: u32 = 1 << 20;
