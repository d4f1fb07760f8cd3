//! Replay with an anchor (after 2512.10150): the cross-entropy of the base model's own answers, plus the divergence of all logits from those of
//! the base model. Only its hidden states are kept: both models have the same output head.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::{Backend, Divergence};

pub(super) struct Anchor {
    pub(super) weight: f32,
    pub(super) divergence: Divergence,
}

impl<B: Backend> Objective<B> for Anchor {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        let (backend, head) = (passes.backend(), passes.decoder().head());
        let base = passes.base_hidden()?;
        let mut loss = passes.cross_entropy()?;
        let (mut divergences, mut d_hidden) = passes.outputs()?;
        backend.linear_divergence(
            &loss.forward.hidden,
            &base,
            head,
            self.divergence,
            &mut divergences,
            &mut d_hidden,
        )?;
        backend.scale_rows(&mut d_hidden, &vec![self.weight; loss.factors.len()])?;
        backend.add(&mut loss.d_hidden, &d_hidden)?;
        for (term, divergence) in loss.terms.iter_mut().zip(backend.read_reals(&divergences)?) {
            *term += self.weight * divergence;
        }
        Ok(loss)
    }
}
