//! The softcap of logits, `cap * tanh(z / cap)`, and its gradient.

use super::exp::tanh;
use super::simd::vectorized;

/// `1 - tanh²`, from the capped logit.
#[inline(always)]
pub(super) fn slope(capped: f32, cap: f32) -> f32 {
    let ratio = capped / cap;
    1.0 - ratio * ratio
}

vectorized! {
    /// Caps logits in place.
    fn forward(logits: &mut [f32], cap: f32) {
        for logit in logits {
            *logit = cap * tanh(*logit / cap);
        }
    }

    /// Replaces the gradient of the capped logits by that of the logits before the cap.
    fn backward(gradient: &mut [f32], capped: &[f32], cap: f32) {
        for (gradient, &capped) in gradient.iter_mut().zip(capped) {
            *gradient *= slope(capped, cap);
        }
    }
}
