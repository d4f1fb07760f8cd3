//! The backward pass: gradients of the adapter only.

use super::context::Backward;
use super::{Decoder, Pass, Rows, Tape};
use crate::WorkerError;
use ballast_kernels::{Backend, Buffers, Target};

/// Called with the number of a layer whose gradient is complete, counted among the layers that the adapter changes, and
/// with the gradient of all layers.
pub type OnLayer<'a, B> = dyn FnMut(usize, &<B as Buffers>::Reals) -> Result<(), WorkerError> + 'a;

impl<B: Backend> Decoder<B> {
    /// Gradient of the adapter, given the gradient of the hidden states at `rows`.
    ///
    /// Overwrites `gradient`, which has the adapter's layout. Nothing is computed below the lowest adapter. `on_layer` is called for each
    /// adapted layer, from the top layer down, as soon as the gradient of its tensors is complete.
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
        let (backend, Tape { layers, mut last }) = (&*self.backend, tape);
        let (_, inv_rms) = self.final_norm.add_forward(backend, &mut last, None, rows.wanted.count)?;
        let mut d_x = backend.activations(rows.wanted.count, self.architecture.hidden_size)?;
        self.final_norm.backward(backend, d_hidden, &last, &inv_rms, Target::Overwrite(&mut d_x))?;

        let (backward, lowest) = (&mut Backward { backend, pass, gradient }, adapter.layout.lowest());
        for (number, (layer, kept)) in self.layers.iter().zip(layers).enumerate().rev() {
            let Some(kept) = kept else { break };
            layer.backward(backward, kept, rows, lowest, &mut d_x)?;
            if let Some(adapted) = adapter.layout.layers().iter().position(|tensors| tensors.layer == number) {
                on_layer(adapted, backward.gradient)?;
            }
            pass.progress.tick();
        }
        Ok(())
    }
}
