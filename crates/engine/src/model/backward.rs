//! The backward pass: gradients of the adapter only.

use super::batch::RowSet;
use super::forward::{LayerTape, ProjectionTape};
use super::{Decoder, Pass, Rows, Tape};
use crate::WorkerError;
use crate::lora::GradientDepth;
use ballast_basemodel::Projection;
use ballast_kernels::{Backend, Buffers, Direction, Target};

/// Called with the number of a layer whose gradient is complete, and the gradient of all layers.
pub type OnLayer<'a, B> = dyn FnMut(usize, &<B as Buffers>::Reals) -> Result<(), WorkerError> + 'a;

impl<B: Backend> Decoder<B> {
    /// Gradient of the adapter, given the gradient of the hidden states at `rows`.
    ///
    /// Overwrites `gradient`, which has the adapter's layout. Nothing is computed below the lowest adapter. `on_layer` is called for each
    /// layer, from the top layer down, as soon as the gradient of its tensors is complete.
    ///
    /// # Errors
    /// When the device fails, and what `on_layer` returns.
    pub fn backward(
        &self,
        d_hidden: &B::Activations,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
        tape: Tape<B>,
        gradient: &mut B::Reals,
        on_layer: &mut OnLayer<'_, B>,
    ) -> Result<(), WorkerError> {
        let Some(adapter) = pass.adapter else { return Ok(()) };
        let Tape { layers, mut last } = tape;
        let (_, inv_rms) = self.norm(&mut last, None, &self.final_norm, rows.wanted.count)?;
        let mut d_x = self.backend.activations(rows.wanted.count, self.architecture.hidden_size)?;
        let target = Target::Overwrite(&mut d_x);
        self.backend.rms_norm_backward(d_hidden, &last, &self.final_norm, self.norm_kind, &inv_rms, target)?;

        for (layer, kept) in layers.into_iter().enumerate().rev() {
            let (Some(kept), Some(gradient_depth)) = (kept, adapter.layout.gradient_depth(layer)) else { break };
            let tape = self.layer_tape(layer, kept, pass, rows)?;
            let wanted = self.wanted(layer, rows);
            LayerBackward { decoder: self, layer, pass, wanted, gradient_depth, gradient: &mut *gradient }
                .run(tape, &mut d_x)?;
            on_layer(layer, gradient)?;
            pass.progress.tick();
        }
        Ok(())
    }
}

/// The backward pass of one layer.
struct LayerBackward<'a, B: Backend> {
    decoder: &'a Decoder<B>,
    layer: usize,
    pass: &'a Pass<'a, B>,
    /// The rows that have gradients, if these are not all rows: the output rows of the layer.
    wanted: Option<&'a Rows<B>>,
    gradient_depth: GradientDepth,
    gradient: &'a mut B::Reals,
}

impl<'a, B: Backend> LayerBackward<'a, B> {
    /// Replaces the gradient of the layer's output by that of its input, as far down as it must flow.
    fn run(mut self, mut tape: LayerTape<B>, d_x: &mut B::Activations) -> Result<(), WorkerError> {
        self.mlp(&mut tape, d_x)?;
        if self.gradient_depth > GradientDepth::Output {
            return Ok(());
        }
        match self.output(&tape, d_x)? {
            Some(d_attended) => self.attention(&mut tape, &d_attended, d_x),
            None => Ok(()),
        }
    }

    /// `y = x + down(act(gate(norm x)) * up(norm x))`, or with the norm after `down`.
    fn mlp(&mut self, tape: &mut LayerTape<B>, d_x: &mut B::Activations) -> Result<(), WorkerError> {
        let (decoder, tokens) = (self.decoder, self.rows().count);
        let gated = decoder.gated(&tape.gate, &tape.up, tokens)?;
        let kept = &tape.projections;
        if self.gradient_depth == GradientDepth::Down {
            return self.project(Projection::Down, d_x, &gated, kept, None);
        }
        let mut d_gated = self.like(Projection::Up)?;
        self.project(Projection::Down, d_x, &gated, kept, Some(Target::Overwrite(&mut d_gated)))?;
        drop(gated);
        let (mut d_gate, mut d_up) = (self.like(Projection::Gate)?, self.like(Projection::Up)?);
        let activation = decoder.activation;
        decoder.backend.gated_backward(&d_gated, &tape.gate, &tape.up, activation, &mut d_gate, &mut d_up)?;

        let input =
            decoder.block_input(&mut tape.mlp_input, None, decoder.layers[self.layer].mlp_norm.as_ref(), tokens)?;
        let x = input.of(&tape.mlp_input);
        if self.gradient_depth == GradientDepth::GateUp {
            self.project(Projection::Gate, &d_gate, x, kept, None)?;
            return self.project(Projection::Up, &d_up, x, kept, None);
        }
        let mut d_input = self.like(Projection::Down)?;
        self.project(Projection::Gate, &d_gate, x, kept, Some(Target::Overwrite(&mut d_input)))?;
        self.project(Projection::Up, &d_up, x, kept, Some(Target::Add(&mut d_input)))?;
        decoder.block_input_backward(&d_input, &tape.mlp_input, &input, d_x)
    }

    /// `y = x + o(attended)`. Returns the gradient of `attended`, if it is needed. From here on all rows have gradients.
    fn output(&mut self, tape: &LayerTape<B>, d_x: &mut B::Activations) -> Result<Option<B::Activations>, WorkerError> {
        let at_wanted = self.wanted.map(|rows| self.decoder.at(rows, &tape.attended, Projection::Q)).transpose()?;
        let (attended, kept) = (at_wanted.as_ref().unwrap_or(&tape.attended), &tape.projections);
        if self.gradient_depth == GradientDepth::Output {
            self.project(Projection::O, d_x, attended, kept, None)?;
            return Ok(None);
        }
        let mut d_attended = self.like(Projection::Q)?;
        self.project(Projection::O, d_x, attended, kept, Some(Target::Overwrite(&mut d_attended)))?;
        if let Some(rows) = self.wanted.take() {
            for (gradient, projection) in [(&mut d_attended, Projection::Q), (d_x, Projection::O)] {
                let mut of_all = self.like(projection)?;
                self.decoder.backend.scatter_rows(gradient, &rows.indices, &mut of_all)?;
                *gradient = of_all;
            }
        }
        Ok(Some(d_attended))
    }

    /// `attended = attention(q, k, v)`, with q, k and v of `norm x`, or of `x`.
    fn attention(
        &mut self,
        tape: &mut LayerTape<B>,
        d_attended: &B::Activations,
        d_x: &mut B::Activations,
    ) -> Result<(), WorkerError> {
        let (decoder, packing, kept) = (self.decoder, self.pass.batch.packing(), &tape.projections);
        let (mut d_q, mut d_k, mut d_v) =
            (self.like(Projection::Q)?, self.like(Projection::K)?, self.like(Projection::V)?);
        decoder.backend.attention_backward(
            d_attended,
            &tape.q,
            &tape.k,
            &tape.v,
            &tape.attended,
            &tape.log_sum_exp,
            packing,
            &decoder.attention,
            &mut d_q,
            &mut d_k,
            &mut d_v,
        )?;
        decoder.rotate(&mut d_q, &mut d_k, self.pass, Direction::Backward)?;

        let (norm, tokens) = (decoder.layers[self.layer].attention_norm.as_ref(), self.rows().count);
        let input = decoder.block_input(&mut tape.attention_input, None, norm, tokens)?;
        let x = input.of(&tape.attention_input);
        if self.gradient_depth == GradientDepth::QueryKeyValue {
            self.project(Projection::Q, &d_q, x, kept, None)?;
            self.project(Projection::K, &d_k, x, kept, None)?;
            return self.project(Projection::V, &d_v, x, kept, None);
        }
        let mut d_input = self.like(Projection::O)?;
        self.project(Projection::Q, &d_q, x, kept, Some(Target::Overwrite(&mut d_input)))?;
        self.project(Projection::K, &d_k, x, kept, Some(Target::Add(&mut d_input)))?;
        self.project(Projection::V, &d_v, x, kept, Some(Target::Add(&mut d_input)))?;
        decoder.block_input_backward(&d_input, &tape.attention_input, &input, d_x)
    }

    /// Computes the gradients of one projection and the norm after it: of its adapter, and of its input if `d_x` is given.
    fn project(
        &mut self,
        projection: Projection,
        d_y: &B::Activations,
        x: &B::Activations,
        kept: &[ProjectionTape<B>; Projection::ALL.len()],
        d_x: Option<Target<'_, B::Activations>>,
    ) -> Result<(), WorkerError> {
        let (decoder, layer, rows) = (self.decoder, self.layer, self.rows());
        let path = self.pass.adapter.and_then(|adapter| adapter.path(layer, projection, &rows.packing));
        let ProjectionTape { lora_down, unnormed } = &kept[projection as usize];
        let lora = match (&path, lora_down) {
            (Some(path), Some(down)) => Some((path, down, &mut *self.gradient)),
            _ => None,
        };
        if lora.is_none() && d_x.is_none() {
            return Ok(());
        }
        let unnormed = decoder.norm_output_backward(layer, projection, d_y, unnormed.as_ref(), rows.count)?;
        let (d_y, linear) = (unnormed.as_ref().unwrap_or(d_y), &decoder.layers[layer].projection(projection).linear);
        Ok(decoder.backend.linear_backward(d_y, x, linear, lora, d_x)?)
    }

    /// A matrix with the size of a projection's output.
    fn like(&self, projection: Projection) -> Result<B::Activations, WorkerError> {
        Ok(self.decoder.backend.activations(self.rows().count, self.decoder.width(projection))?)
    }

    /// The rows that have gradients.
    fn rows(&self) -> &'a RowSet<B> {
        self.wanted.map_or(&self.pass.batch.all, |rows| &rows.wanted)
    }
}
