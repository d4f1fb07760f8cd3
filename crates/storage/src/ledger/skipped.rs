//! The reason why a step was skipped.

use super::SampleSet;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Samples of the micro-batches that were not finite in a skipped step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    /// Those with a loss that was not finite.
    pub loss: SampleSet,
    /// Those with a gradient that was not finite.
    pub gradient: SampleSet,
}

impl Skipped {
    /// Whether everything was finite.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.loss.is_empty() && self.gradient.is_empty()
    }
}

impl fmt::Display for Skipped {
    /// Such as `gradient not finite in the micro-batches of samples 3 17-19`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { loss, gradient } = self;
        let of = "not finite in the micro-batches of samples";
        match (loss.is_empty(), gradient.is_empty()) {
            (false, false) if loss == gradient => write!(f, "loss and gradient {of} {loss}"),
            (false, false) => write!(f, "loss {of} {loss}, gradient in those of {gradient}"),
            (false, true) => write!(f, "loss {of} {loss}"),
            (true, _) => write!(f, "gradient {of} {gradient}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_finite_is_said_once() {
        let told = |loss: &[u32], gradient: &[u32]| {
            let set = |samples: &[u32]| SampleSet::new(samples.iter().copied()).unwrap();
            Skipped { loss: set(loss), gradient: set(gradient) }.to_string()
        };
        assert_eq!(told(&[3, 4], &[3, 4]), "loss and gradient not finite in the micro-batches of samples 3-4");
        assert_eq!(told(&[], &[3, 17, 18]), "gradient not finite in the micro-batches of samples 3 17-18");
        assert_eq!(told(&[3], &[]), "loss not finite in the micro-batches of samples 3");
        assert_eq!(told(&[3], &[3, 9]), "loss not finite in the micro-batches of samples 3, gradient in those of 3 9");
    }
}
