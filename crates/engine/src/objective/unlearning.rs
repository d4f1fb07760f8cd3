//! Unlearning (Jain et al., 2407.10264): gradient ascent on the cross-entropy of unwanted answers.
//!
//! That loss has no minimum, and following it destroys a model. So a token gets no gradient once it is less likely than a uniform guess.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::Backend;

pub(super) struct Unlearning;

impl<B: Backend> Objective<B> for Unlearning {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        let uniform = libm::log(passes.decoder().architecture().vocab_size as f64);
        Ok(passes.cross_entropy()?.map(|nats| if nats > uniform { (-uniform, 0.0) } else { (-nats, -1.0) }))
    }
}
