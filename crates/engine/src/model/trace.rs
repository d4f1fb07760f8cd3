//! Forward passes that show what an adapter does in each layer.

use super::context::{Observer, Past};
use super::layer::{LayerTape, Residual};
use super::{Decoder, Linear, Pass, Rows};
use crate::WorkerError;
use crate::lora::Adapter;
use ballast_kernels::Backend;

/// What happened in one layer at the requested rows.
pub(crate) struct Trace {
    /// What the layer's last linear layer reads, the activations of the MLP: `[rows, width]`.
    pub(crate) activations: Vec<f32>,
    pub(crate) width: usize,
    /// For each row `‖ΔW a‖ / ‖W a‖`, averaged over the adapted linear layers; 0 if there are none.
    pub(crate) effects: Vec<f32>,
}

impl<B: Backend> Decoder<B> {
    /// Runs a pass, and tells `on_layer` about each layer. `update` is only measured, and does not change the pass.
    pub(crate) fn trace(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
        update: Option<&Adapter<'_, B>>,
        on_layer: &mut dyn FnMut(Trace),
    ) -> Result<(), WorkerError> {
        let effects = vec![0.0; rows.wanted.count];
        let mut tracer = Tracer { backend: &*self.backend, rows, update, on_layer, read: None, effects, adapted: 0 };
        self.run(0..self.layers.len(), self.embed(pass)?, pass, None, Past::None, &mut tracer).map(drop)
    }

    /// As [`Decoder::hidden`], once for each layer without the update of that layer. The layers below it are computed once for all.
    pub(crate) fn hidden_without_each_layer(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
    ) -> Result<Vec<B::Activations>, WorkerError> {
        let (base, depth) = (Pass { adapter: None, ..*pass }, self.layers.len());
        let run = |layers, residual, pass| self.run(layers, residual, pass, Some(rows), Past::None, &mut ());
        let (mut below, mut hidden) = (self.embed(pass)?, Vec::new());
        for layer in 0..depth {
            let present = if below.narrowed { &rows.wanted } else { &pass.batch.all };
            let copy = |x| present.copy(&self.backend, x, self.architecture.hidden_size);
            let (x, delta) = (copy(&below.x)?, below.delta.as_ref().map(copy).transpose()?);
            let without = run(layer..layer + 1, Residual { x, delta, narrowed: below.narrowed }, &base)?;
            hidden.push(self.finish(run(layer + 1..depth, without, pass)?, rows)?.0);
            below = run(layer..layer + 1, below, pass)?;
        }
        Ok(hidden)
    }
}

struct Tracer<'a, B: Backend> {
    backend: &'a B,
    rows: &'a Rows<B>,
    update: Option<&'a Adapter<'a, B>>,
    on_layer: &'a mut dyn FnMut(Trace),
    /// What the latest linear layer read at the rows, and its width.
    read: Option<(B::Activations, usize)>,
    /// For each row, the sum over the adapted linear layers of this layer so far.
    effects: Vec<f32>,
    /// The number of those.
    adapted: u16,
}

impl<B: Backend> Observer<B> for Tracer<'_, B> {
    fn before_linear(&mut self, linear: &Linear<B>, x: &B::Activations) -> Result<(), WorkerError> {
        let x = self.rows.gather(self.backend, x, linear.inputs)?;
        if let Some(update) = self.update.filter(|update| linear.is_adapted_by(update)) {
            let output = |adapter| -> Result<Vec<f32>, WorkerError> {
                Ok(self.backend.read_activations(&linear.apply(self.backend, adapter, &x, &self.rows.wanted)?.0)?)
            };
            let (base, tuned) = (output(None)?, output(Some(update))?);
            let rows = base.chunks_exact(linear.outputs).zip(tuned.chunks_exact(linear.outputs));
            self.effects.iter_mut().zip(rows).for_each(|(sum, (base, tuned))| *sum += relative_change(base, tuned));
            self.adapted += 1;
        }
        self.read = Some((x, linear.inputs));
        Ok(())
    }

    fn after_layer(&mut self, _: usize, _: LayerTape<B>, _: &Residual<B>) -> Result<(), WorkerError> {
        let Some((read, width)) = self.read.take() else { return Ok(()) };
        let adapted = f32::from(std::mem::take(&mut self.adapted).max(1));
        let effects = self.effects.iter_mut().map(|sum| std::mem::take(sum) / adapted).collect();
        (self.on_layer)(Trace { activations: self.backend.read_activations(&read)?, width, effects });
        Ok(())
    }
}

/// `‖after − before‖ / ‖before‖`; 0 if `before` is zero.
fn relative_change(before: &[f32], after: &[f32]) -> f32 {
    let square = |value: f32| f64::from(value) * f64::from(value);
    let change: f64 = before.iter().zip(after).map(|(before, after)| square(after - before)).sum();
    let size: f64 = before.iter().copied().map(square).sum();
    if size > 0.0 { (change / size).sqrt() as f32 } else { 0.0 }
}
