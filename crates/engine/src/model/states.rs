//! Reads hidden states between layers.

use super::forward::{Keys, Residual};
use super::{Decoder, Pass, Rows};
use crate::WorkerError;
use ballast_basemodel::Projection;
use ballast_kernels::Backend;

impl<B: Backend> Decoder<B> {
    /// The residual stream after each of `layers` (ascending, counted from 0) at `rows`: `[rows, hidden]` each.
    ///
    /// # Errors
    /// When the device fails.
    pub fn states(&self, pass: &Pass<'_, B>, rows: &Rows<B>, layers: &[usize]) -> Result<Vec<Vec<f32>>, WorkerError> {
        let mut states = Vec::with_capacity(layers.len());
        let mut residual = self.embed(pass)?;
        for layer in 0..self.layers.len().min(layers.last().map_or(0, |last| last + 1)) {
            let wanted = self.wanted(layer, rows);
            residual = self.layer_forward(layer, residual, pass, Keys::Packed, wanted)?.0;
            if layers.contains(&layer) {
                let rows = if wanted.is_none() { Some(rows) } else { None };
                states.push(self.read(&residual, rows)?);
            }
        }
        Ok(states)
    }

    /// The sum of the stream and the output that is still to be added. Without `rows`, the whole matrix.
    fn read(&self, residual: &Residual<B>, rows: Option<&Rows<B>>) -> Result<Vec<f32>, WorkerError> {
        let read = |matrix: &B::Activations| -> Result<Vec<f32>, WorkerError> {
            match rows {
                None => Ok(self.backend.read_activations(matrix)?),
                Some(rows) => Ok(self.backend.read_activations(&self.at(rows, matrix, Projection::O)?)?),
            }
        };
        let mut state = read(&residual.x)?;
        if let Some(delta) = &residual.delta {
            state.iter_mut().zip(read(delta)?).for_each(|(x, delta)| *x += delta);
        }
        Ok(state)
    }
}
