//! Forward passes that show what an adapter does in each layer.

use super::forward::{Keys, LayerTape, Residual};
use super::{Decoder, Pass, Rows};
use crate::WorkerError;
use crate::lora::Adapter;
use ballast_basemodel::Projection;
use ballast_kernels::Backend;

/// What happened in one layer at the requested rows.
pub(crate) struct Trace {
    /// The activations of the MLP, which its down projection reads: `[rows, intermediate]`.
    pub(crate) activations: Vec<f32>,
    /// For each row `‖ΔW a‖ / ‖W a‖`, averaged over the adapted projections. Empty without an update to measure.
    pub(crate) effects: Vec<f32>,
}

impl<B: Backend> Decoder<B> {
    /// Runs a pass, and tells `on_layer` about each layer. `update` is only measured, and does not change the pass.
    pub(crate) fn trace(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
        update: Option<&Adapter<'_, B>>,
        mut on_layer: impl FnMut(Trace),
    ) -> Result<(), WorkerError> {
        let mut residual = self.embed(pass)?;
        for layer in 0..self.layers.len() {
            let (next, tape) = self.layer_forward(layer, residual, pass, Keys::Packed, None)?;
            residual = next;
            let gated = self.at(rows, &self.gated(&tape.gate, &tape.up, pass.batch.all.count)?, Projection::Up)?;
            let effects = update.map(|update| self.effects(layer, &tape, &gated, rows, update)).transpose()?;
            on_layer(Trace {
                activations: self.backend.read_activations(&gated)?,
                effects: effects.unwrap_or_default(),
            });
        }
        Ok(())
    }

    fn effects(
        &self,
        layer: usize,
        tape: &LayerTape<B>,
        gated: &B::Activations,
        rows: &Rows<B>,
        update: &Adapter<'_, B>,
    ) -> Result<Vec<f32>, WorkerError> {
        let (weights, count) = (&self.layers[layer], rows.wanted.count);
        let mut before_attention = self.at(rows, &tape.attention_input, Projection::O)?;
        let attention_input = self.block_input(&mut before_attention, None, weights.attention_norm.as_ref(), count)?;
        let mut before_mlp = self.at(rows, &tape.mlp_input, Projection::O)?;
        let mlp_input = self.block_input(&mut before_mlp, None, weights.mlp_norm.as_ref(), count)?;
        let attended = self.at(rows, &tape.attended, Projection::Q)?;
        let (mut sums, mut adapted) = (vec![0.0; count], 0_u8);
        for projection in Projection::ALL {
            let Some(path) = update.path(layer, projection, &rows.wanted.packing) else { continue };
            let x = match projection {
                Projection::Q | Projection::K | Projection::V => attention_input.of(&before_attention),
                Projection::O => &attended,
                Projection::Gate | Projection::Up => mlp_input.of(&before_mlp),
                Projection::Down => gated,
            };
            let (linear, width) = (&weights.projection(projection).linear, self.width(projection));
            let mut y = self.backend.activations(count, width)?;
            self.backend.linear(x, linear, None, &mut y)?;
            let base = self.backend.read_activations(&y)?;
            self.backend.linear(x, linear, Some((&path, &mut self.backend.reals(count * path.rank)?)), &mut y)?;
            let tuned = self.backend.read_activations(&y)?;
            for (sum, (base, tuned)) in sums.iter_mut().zip(base.chunks_exact(width).zip(tuned.chunks_exact(width))) {
                *sum += relative_change(base, tuned);
            }
            adapted += 1;
        }
        Ok(sums.iter().map(|sum| sum / f32::from(adapted.max(1))).collect())
    }

    /// As [`Decoder::hidden`], once for each layer without the update of that layer. The layers below it are computed once for all.
    pub(crate) fn hidden_without_each_layer(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
    ) -> Result<Vec<B::Activations>, WorkerError> {
        let base = Pass { adapter: None, ..*pass };
        let forward = |layer, residual, pass| {
            self.layer_forward(layer, residual, pass, Keys::Packed, self.wanted(layer, rows)).map(|(next, _)| next)
        };
        let (mut below, mut hidden) = (self.embed(pass)?, Vec::new());
        for left_out in 0..self.layers.len() {
            let copy = |x| self.copy(x, &pass.batch.all);
            let mut residual = Residual { x: copy(&below.x)?, delta: below.delta.as_ref().map(copy).transpose()? };
            for layer in left_out..self.layers.len() {
                residual = forward(layer, residual, if layer == left_out { &base } else { pass })?;
            }
            hidden.push(self.finish(residual, rows)?.0);
            below = forward(left_out, below, pass)?;
        }
        Ok(hidden)
    }
}

/// `‖after − before‖ / ‖before‖`; 0 if `before` is zero.
fn relative_change(before: &[f32], after: &[f32]) -> f32 {
    let square = |value: f32| f64::from(value) * f64::from(value);
    let change: f64 = before.iter().zip(after).map(|(before, after)| square(after - before)).sum();
    let size: f64 = before.iter().copied().map(square).sum();
    if size > 0.0 { (change / size).sqrt() as f32 } else { 0.0 }
}
