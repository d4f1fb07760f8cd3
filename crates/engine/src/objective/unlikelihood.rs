//! Unlikelihood (Welleck et al., 1908.04319): `-log(1 - p)` of every unwanted token.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::Backend;

/// Smallest value of `1 - p`. Below it, an f32 cross-entropy is mostly rounding error.
const LEAST: f64 = 1e-5;

pub(super) struct Unlikelihood;

impl<B: Backend> Objective<B> for Unlikelihood {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        Ok(passes.cross_entropy()?.map(unlikelihood))
    }
}

/// The loss of a token with this cross-entropy, and its derivative.
fn unlikelihood(nats: f64) -> (f64, f64) {
    let others = (-libm::expm1(-nats)).clamp(LEAST, 1.0);
    (-libm::log(others), -libm::exp(-nats) / others)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certain_token_has_a_finite_loss() {
        let (loss, derivative) = unlikelihood(4f64.ln());
        assert!((loss + 0.75f64.ln()).abs() < 1e-12 && (derivative + 1.0 / 3.0).abs() < 1e-12);
        assert!((unlikelihood(0.0).0 - 11.512_925).abs() < 1e-6);
        assert!(unlikelihood(f64::NAN).0.is_nan());
    }
}
