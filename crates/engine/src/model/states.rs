//! Reads hidden states between layers.

use super::context::{Observer, Past};
use super::layer::{LayerTape, Residual};
use super::{Decoder, Pass, Rows};
use crate::WorkerError;
use ballast_kernels::Backend;

impl<B: Backend> Decoder<B> {
    /// The residual stream after each of `layers` (ascending, counted from 0) at `rows`: `[rows, hidden]` each.
    ///
    /// # Errors
    /// When the device fails.
    pub fn states(&self, pass: &Pass<'_, B>, rows: &Rows<B>, layers: &[usize]) -> Result<Vec<Vec<f32>>, WorkerError> {
        let depth = self.layers.len().min(layers.last().map_or(0, |last| last + 1));
        let mut reader = Reader { decoder: self, rows, layers, states: Vec::new() };
        self.run(0..depth, self.embed(pass)?, pass, Some(rows), Past::None, &mut reader)?;
        Ok(reader.states)
    }
}

struct Reader<'a, B: Backend> {
    decoder: &'a Decoder<B>,
    rows: &'a Rows<B>,
    layers: &'a [usize],
    states: Vec<Vec<f32>>,
}

impl<B: Backend> Observer<B> for Reader<'_, B> {
    fn after_layer(&mut self, layer: usize, _: LayerTape<B>, output: &Residual<B>) -> Result<(), WorkerError> {
        if !self.layers.contains(&layer) {
            return Ok(());
        }
        let (backend, hidden) = (&*self.decoder.backend, self.decoder.architecture.hidden_size);
        let read = |matrix| -> Result<Vec<f32>, WorkerError> {
            let gathered = (!output.narrowed).then(|| self.rows.gather(backend, matrix, hidden)).transpose()?;
            Ok(backend.read_activations(gathered.as_ref().unwrap_or(matrix))?)
        };
        let mut state = read(&output.x)?;
        if let Some(delta) = &output.delta {
            state.iter_mut().zip(read(delta)?).for_each(|(x, delta)| *x += delta);
        }
        self.states.push(state);
        Ok(())
    }
}
