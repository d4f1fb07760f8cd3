//! AdamW, and elementwise operations on flat vectors.

use super::{Buffers, Result};
use crate::check::{ensure, length};

/// AdamW, and elementwise operations on flat vectors.
pub trait OptimizerOps: Buffers {
    /// `x += scale * y`, for gradients that are summed as floats. Product and sum are rounded separately. `y` contributes as many elements
    /// as `x` has, from element `first` on.
    fn add_scaled(&self, x: &mut Self::Reals, scale: f32, y: &Self::Reals, first: usize) -> Result<()>;

    /// `average += weight * (values - average)`. Difference, product and sum are rounded separately.
    fn moving_average(&self, average: &mut Self::Reals, values: &Self::Reals, weight: f32) -> Result<()>;

    /// Copies all of `from` over the elements of `to` from `first` on.
    fn copy_reals(&self, from: &Self::Reals, to: &mut Self::Reals, first: usize) -> Result<()>;

    /// Copies all of `from` to `to`, which has the same length. Rounds to the nearest bf16, ties to even; NaN stays NaN.
    fn narrow(&self, from: &Self::Reals, to: &mut Self::Halves) -> Result<()>;

    /// Copies all of `from` over the elements of `to` from `first` on.
    fn widen(&self, from: &Self::Halves, to: &mut Self::Reals, first: usize) -> Result<()>;

    /// One AdamW update of all parameters (1711.05101): decay by `1 - lr * weight_decay`, then the bias-corrected step.
    /// The gradient is multiplied by `settings.gradient_scale` (clipping) first.
    fn adamw(
        &self,
        parameters: &mut Self::Reals,
        gradient: &Self::Reals,
        first_moment: &mut Self::Reals,
        second_moment: &mut Self::Reals,
        settings: &AdamW,
    ) -> Result<()>;
}

/// Settings of one AdamW update.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AdamW {
    /// Learning rate of this step.
    pub learning_rate: f64,
    /// Decay of the first moment.
    pub beta1: f64,
    /// Decay of the second moment.
    pub beta2: f64,
    /// Added to the root of the second moment.
    pub epsilon: f64,
    /// Decoupled weight decay.
    pub weight_decay: f64,
    /// Number of this update, from 1 (for bias correction).
    pub step: u64,
    /// Scaling factor of the gradient: 1, or less if it is clipped.
    pub gradient_scale: f64,
}

/// Checks that all vectors of an update have `len` elements, and that its number is at least 1.
pub(crate) fn check_adamw(settings: &AdamW, len: usize, gradient: usize, first: usize, second: usize) -> Result<()> {
    for (name, got) in [("gradient", gradient), ("first_moment", first), ("second_moment", second)] {
        length("adamw", name, got, len)?;
    }
    ensure(settings.step > 0, "adamw", || "updates are numbered from 1".into())
}
