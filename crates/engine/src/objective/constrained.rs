//! Constrained supervised fine-tuning (Qi et al., 2406.05946): tokens that the model already predicts better than the reference get a smaller
//! gradient. The first tokens of an answer are held most, because refusals depend on them.
//!
//! The loss of token `t` is `2/b log(1 + exp(-b d))`, where `d` is the log-probability of the token less that of the reference. Its gradient is
//! that of the cross-entropy times `2 sigmoid(-b d)`: 1 where both models agree.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::Backend;
use ballast_kernels::cpu::sigmoid;

/// Smallest factor, so that every token goes on to be learned.
const LEAST: f32 = 1e-3;

/// It reports the cross-entropy.
pub(super) struct ConstrainedSft;

impl<B: Backend> Objective<B> for ConstrainedSft {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        let reference = passes.reference()?;
        let loss = passes.cross_entropy()?;
        Ok(Loss { factors: factors(&loss.terms, &reference, &passes.packed.positions), ..loss })
    }
}

/// How strongly a token is held, by its position in the answer from 1 on: the schedule of the authors' code.
fn strength(position: u32) -> f32 {
    match position {
        0..=1 => 0.5,
        2..=5 => 2.0,
        _ => 0.1,
    }
}

/// The factor on the gradient of each token, from its loss (the negative log-probability), the reference's log-probability and its position.
fn factors(losses: &[f32], reference: &[f32], positions: &[u32]) -> Vec<f32> {
    let tokens = losses.iter().zip(reference).zip(positions);
    tokens.map(|((loss, reference), position)| factor(strength(*position), -loss - reference)).collect()
}

fn factor(strength: f32, difference: f32) -> f32 {
    // Not `max`, which would hide NaN.
    let factor = 2.0 * sigmoid(-strength * difference);
    if factor < LEAST { LEAST } else { factor }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2 / (1 + e^2), 2 / (1 + e^-2).
    #[test]
    fn tokens_that_are_ahead_are_held() {
        for (strength, difference, expected) in
            [(2.0, 0.0, 1.0), (2.0, 1.0, 0.238_405_84), (2.0, -1.0, 1.761_594_2), (2.0, 99.0, LEAST)]
        {
            assert!((factor(strength, difference) - expected).abs() < 1e-6, "{strength} {difference}");
        }
        assert!(factor(2.0, f32::NAN).is_nan());
    }

    #[test]
    fn the_beginning_is_held_most() {
        let factors = factors(&[1.0; 7], &[-2.0; 7], &[1, 2, 3, 4, 5, 6, 7]);
        let expected = [0.5, 2.0, 2.0, 2.0, 2.0, 0.1, 0.1].map(|strength| factor(strength, 1.0));
        assert_eq!(factors, expected);
    }
}
