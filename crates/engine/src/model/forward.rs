//! The forward pass: one loop over the layers, and what training keeps of it.

use super::context::{Forward, Observer, Past};
use super::layer::{Kept, LayerTape, Residual};
use super::{DecodeCache, Decoder, Layer, Pass, Rows};
use crate::WorkerError;
use ballast_kernels::Backend;
use std::ops::Range;

/// What the forward pass keeps of each layer for the backward pass. The gradient has the same bits either way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Everything that the backward pass reads.
    Everything,
    /// Only the layer's input: the backward pass recomputes the layer (activation checkpointing; Chen et al., 1604.06174).
    Inputs,
}

/// What a forward pass keeps for the backward pass: activations of each layer, or only its input.
pub struct Tape<B: Backend> {
    /// `None` below the lowest adapter, where no gradient flows.
    pub(super) layers: Vec<Option<Kept<B>>>,
    /// The residual stream at the requested rows, before the final norm: `[N, H]`.
    pub(super) last: B::Activations,
}

/// Keeps the tapes of the layers that the gradient will reach.
struct Recorder<'a, B: Backend> {
    layers: &'a [Layer<B>],
    /// The number of the adapter's lowest linear layer.
    lowest: Option<usize>,
    keep: Keep,
    kept: Vec<Option<Kept<B>>>,
}

impl<B: Backend> Observer<B> for Recorder<'_, B> {
    fn after_layer(&mut self, layer: usize, tape: LayerTape<B>, _: &Residual<B>) -> Result<(), WorkerError> {
        self.kept.push(match self.keep {
            _ if !self.lowest.is_some_and(|lowest| self.layers[layer].is_reached(lowest)) => None,
            Keep::Everything => Some(Kept::Everything(tape)),
            Keep::Inputs => tape.into_input(),
        });
        Ok(())
    }
}

impl<B: Backend> Decoder<B> {
    /// Final hidden states (after the last norm) at `rows`: `[N, H]`.
    ///
    /// # Errors
    /// When the device fails.
    pub fn hidden(&self, pass: &Pass<'_, B>, rows: &Rows<B>) -> Result<B::Activations, WorkerError> {
        Ok(self.run_all(pass, rows, Past::None, &mut ())?.0)
    }

    /// As [`Decoder::hidden`], but also returns what [`Decoder::backward`] needs.
    ///
    /// # Errors
    /// When the device fails.
    pub fn forward(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
        keep: Keep,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        let lowest = pass.adapter.map(|adapter| adapter.layout.lowest());
        let mut recorder = Recorder { layers: &self.layers, lowest, keep, kept: Vec::new() };
        let (hidden, last) = self.run_all(pass, rows, Past::None, &mut recorder)?;
        Ok((hidden, Tape { layers: recorder.kept, last }))
    }

    /// Computes the whole decoder. Returns the output of the final norm at `rows`, and its input.
    pub(super) fn run_all(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
        past: Past<'_, DecodeCache<B>, B>,
        observer: &mut dyn Observer<B>,
    ) -> Result<(B::Activations, B::Activations), WorkerError> {
        self.finish(self.run(0..self.layers.len(), self.embed(pass)?, pass, Some(rows), past, observer)?, rows)
    }

    /// Computes some layers. `wanted` are the rows of the decoder's output, if these are not all rows.
    pub(super) fn run(
        &self,
        layers: Range<usize>,
        mut residual: Residual<B>,
        pass: &Pass<'_, B>,
        wanted: Option<&Rows<B>>,
        mut past: Past<'_, DecodeCache<B>, B>,
        observer: &mut dyn Observer<B>,
    ) -> Result<Residual<B>, WorkerError> {
        let forward = &mut Forward { backend: &*self.backend, pass, observer };
        for layer in layers {
            let past = past.part(|cache| cache.layers.get_mut(layer));
            let (next, tape) = self.layers[layer].forward(forward, residual, wanted, past)?;
            forward.observer.after_layer(layer, tape, &next)?;
            residual = next;
        }
        Ok(residual)
    }

    pub(super) fn embed(&self, pass: &Pass<'_, B>) -> Result<Residual<B>, WorkerError> {
        let mut x = self.backend.activations(pass.batch.all.count, self.architecture.hidden_size)?;
        self.backend.embedding(&self.embedding, &pass.batch.ids, self.architecture.embedding_scale, &mut x)?;
        Ok(Residual { x, delta: None, narrowed: false })
    }

    /// Applies the final norm to the output of the last layer. Also returns the input of the norm.
    pub(super) fn finish(
        &self,
        residual: Residual<B>,
        rows: &Rows<B>,
    ) -> Result<(B::Activations, B::Activations), WorkerError> {
        let Residual { x: mut last, delta, .. } = residual;
        let (hidden, _) = self.final_norm.add_forward(&self.backend, &mut last, delta.as_ref(), rows.wanted.count)?;
        Ok((hidden, last))
    }
}
