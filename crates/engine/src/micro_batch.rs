//! Forward and backward pass over one micro-batch. Training runs them, and the memory estimate runs the same code on a backend that only
//! counts bytes.

use crate::WorkerError;
use crate::lora::Adapter;
use crate::model::{Batch, Decoder, Keep, OnLayer, Pass, Rows};
use crate::objective::{Loss, Objective, Passes};
use crate::packed::Packed;
use crate::progress::Progress;
use ballast_kernels::{Backend, KernelError};
use ballast_proto::v1::Sequence;

/// Forward and backward pass with these weights and settings.
pub(crate) struct ForwardBackward<'a, B: Backend> {
    pub(crate) decoder: &'a Decoder<B>,
    pub(crate) adapter: &'a Adapter<'a, B>,
    /// The adapter before training, if the run starts from one.
    pub(crate) reference: Option<&'a Adapter<'a, B>>,
    /// What the forward pass keeps of each layer.
    pub(crate) keep: Keep,
    /// Ticked with every layer.
    pub(crate) progress: &'a Progress,
}

/// A micro-batch with what it minimizes.
pub(crate) struct Work<'a, B: Backend> {
    pub(crate) sequences: &'a [Sequence],
    pub(crate) packed: &'a Packed,
    pub(crate) objective: &'a mut dyn Objective<B>,
    /// Factor on the whole gradient.
    pub(crate) factor: f32,
}

/// A summed loss.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LossSum {
    pub(crate) sum: f64,
    /// Number of its terms.
    pub(crate) terms: usize,
}

/// What a caller does between the passes.
pub(crate) trait BetweenPasses<B: Backend> {
    /// Called after the forward pass, before the loss is computed.
    fn after_forward(&mut self, _backend: &B) {}

    /// Called before the backward pass, which continues with the returned gradient of the hidden states: `[rows, cols]`.
    fn before_backward(
        &mut self,
        _backend: &B,
        d_hidden: B::Activations,
        _rows: usize,
        _cols: usize,
    ) -> Result<B::Activations, KernelError> {
        Ok(d_hidden)
    }
}

impl<B: Backend> ForwardBackward<'_, B> {
    /// Writes the gradient of the micro-batch's summed loss to `gradient` and returns that loss. `on_layer` is called for each layer
    /// as soon as its gradient is complete.
    ///
    /// # Errors
    /// When the device fails, and what the callbacks return.
    pub(crate) fn run(
        &self,
        Work { sequences, packed, objective, factor }: Work<'_, B>,
        gradient: &mut B::Reals,
        on_layer: &mut OnLayer<'_, B>,
        between: &mut impl BetweenPasses<B>,
    ) -> Result<LossSum, WorkerError> {
        let decoder = self.decoder;
        let backend = &**decoder.backend();
        let batch = Batch::new(backend, &packed.ids, &packed.layout)?;
        let rows = Rows::new(backend, &packed.rows, &packed.layout)?;
        let mut passes = Passes { models: self, sequences, packed, batch: &batch, rows: &rows, between };
        let Loss { forward, terms, mut d_hidden, factors } = objective.loss(&mut passes)?;
        let factors: Vec<f32> =
            factors.iter().zip(&packed.weights).map(|(own, weight)| own * weight * factor).collect();
        if factors.iter().any(|factor| *factor != 1.0) {
            backend.scale_rows(&mut d_hidden, &factors)?;
        }
        let hidden_size = decoder.architecture().hidden_size;
        let d_hidden = between.before_backward(backend, d_hidden, packed.targets.len(), hidden_size)?;
        let pass = Pass { batch: &batch, adapter: Some(self.adapter), progress: self.progress };
        decoder.backward(&d_hidden, &pass, &rows, forward.tape, gradient, on_layer)?;
        // Terms that are not those of rows have weights of 1.
        let sum = terms.iter().zip(&packed.weights).map(|(term, weight)| f64::from(term * weight)).sum();
        Ok(LossSum { sum, terms: terms.len() })
    }
}
