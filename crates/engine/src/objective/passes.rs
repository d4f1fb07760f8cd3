//! The forward passes that objectives are made of.

use super::Loss;
use crate::WorkerError;
use crate::lora::Adapter;
use crate::micro_batch::{BetweenPasses, ForwardBackward};
use crate::model::{Batch, Decoder, Pass, Rows, Tape};
use crate::packed::{Packed, Prefix};
use ballast_kernels::Backend;
use ballast_proto::v1::Sequence;

/// Forward passes over one micro-batch.
pub(crate) struct Passes<'a, B: Backend> {
    pub(crate) models: &'a ForwardBackward<'a, B>,
    pub(crate) sequences: &'a [Sequence],
    /// The same sequences, packed, and on the device.
    pub(crate) packed: &'a Packed,
    pub(crate) batch: &'a Batch<B>,
    pub(crate) rows: &'a Rows<B>,
    pub(crate) between: &'a mut dyn BetweenPasses<B>,
}

/// A forward pass of the trained model.
pub(crate) struct Forward<B: Backend> {
    /// Hidden states of the scored rows, `[N, H]`.
    pub(crate) hidden: B::Activations,
    /// What the backward pass needs.
    pub(crate) tape: Tape<B>,
}

impl<'a, B: Backend> Passes<'a, B> {
    pub(super) fn decoder(&self) -> &'a Decoder<B> {
        self.models.decoder
    }

    pub(super) fn backend(&self) -> &'a B {
        self.decoder().backend()
    }

    /// Runs the trained model. The terms are the cross-entropies of the targets in nats.
    pub(super) fn cross_entropy(&mut self) -> Result<Loss<B>, WorkerError> {
        let (backend, head) = (self.backend(), self.decoder().head());
        self.trained(|hidden, targets, terms, d_hidden| {
            Ok(backend.linear_cross_entropy(hidden, head, targets, terms, Some(d_hidden))?)
        })
    }

    /// Runs the trained model. From hidden states and targets, `at_head` computes the terms and the gradient of their sum.
    pub(super) fn trained(
        &mut self,
        at_head: impl FnOnce(&B::Activations, &B::Indices, &mut B::Reals, &mut B::Activations) -> Result<(), WorkerError>,
    ) -> Result<Loss<B>, WorkerError> {
        let (backend, pass) = (self.backend(), self.pass(self.batch, Some(self.models.adapter)));
        let (hidden, tape) = self.decoder().forward(&pass, self.rows, self.models.keep)?;
        self.between.after_forward(backend);
        let targets = backend.upload_indices(&self.packed.targets)?;
        let (mut terms, mut d_hidden) = self.outputs()?;
        at_head(&hidden, &targets, &mut terms, &mut d_hidden)?;
        let (terms, factors) = (backend.read_reals(&terms)?, vec![1.0; self.packed.targets.len()]);
        Ok(Loss { forward: Forward { hidden, tape }, terms, d_hidden, factors })
    }

    /// Buffers for a term and a gradient of every scored row.
    pub(super) fn outputs(&self) -> Result<(B::Reals, B::Activations), WorkerError> {
        let (rows, hidden_size) = (self.packed.targets.len(), self.decoder().architecture().hidden_size);
        Ok((self.backend().reals(rows)?, self.backend().activations(rows, hidden_size)?))
    }

    /// Hidden states of the base model at the scored rows.
    pub(super) fn base_hidden(&self) -> Result<B::Activations, WorkerError> {
        self.decoder().hidden(&self.pass(self.batch, None), self.rows)
    }

    /// Log-probabilities of the targets under the reference: the model before training.
    pub(super) fn reference(&self) -> Result<Vec<f32>, WorkerError> {
        self.log_probabilities(self.batch, self.rows, &self.packed.targets)
    }

    /// The same for some sequences alone, so that the bits do not depend on the rest of the micro-batch.
    pub(super) fn reference_of(&self, sequences: &[Sequence]) -> Result<Vec<f32>, WorkerError> {
        let backend = self.backend();
        let prefix = Prefix::on(self.decoder());
        let packed = Packed::new(sequences, self.decoder().architecture(), prefix).map_err(WorkerError::Internal)?;
        let batch = Batch::new(backend, &packed.ids, &packed.layout)?;
        self.log_probabilities(&batch, &Rows::new(backend, &packed.rows, &packed.layout)?, &packed.targets)
    }

    fn log_probabilities(&self, batch: &Batch<B>, rows: &Rows<B>, targets: &[u32]) -> Result<Vec<f32>, WorkerError> {
        let (backend, decoder) = (self.backend(), self.decoder());
        let hidden = decoder.hidden(&self.pass(batch, self.models.reference), rows)?;
        let mut values = backend.reals(targets.len())?;
        backend.log_probabilities(&hidden, decoder.head(), &backend.upload_indices(targets)?, &mut values)?;
        Ok(backend.read_reals(&values)?)
    }

    fn pass<'b>(&'b self, batch: &'b Batch<B>, adapter: Option<&'b Adapter<'b, B>>) -> Pass<'b, B> {
        Pass { batch, adapter, progress: self.models.progress }
    }
}
