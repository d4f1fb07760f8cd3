//! Supervised fine-tuning: cross-entropy of the tokens that bear loss.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::Backend;

pub(super) struct Sft;

impl<B: Backend> Objective<B> for Sft {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        passes.cross_entropy()
    }
}
