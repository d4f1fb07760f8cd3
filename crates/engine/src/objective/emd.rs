//! Semantic earth mover's distance (after Lu et al., 2412.06843): moves probability to tokens whose meaning is far from the unwanted one. The
//! loss is the negative distance, so it is at least -2.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::{Backend, Emd};

pub(super) struct SemanticEmd(pub(super) Emd);

impl<B: Backend> Objective<B> for SemanticEmd {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        let (backend, head) = (passes.backend(), passes.decoder().head());
        let distances = passes.trained(|hidden, targets, terms, d_hidden| {
            Ok(backend.linear_emd(hidden, head, targets, self.0, terms, d_hidden)?)
        })?;
        Ok(distances.map(|distance| (-distance, -1.0)))
    }
}
