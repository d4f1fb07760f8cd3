//! Sums of gradients, and the optimizer.

use super::{AdamW, Bucket, Buffers, Result, Segment};

/// Exact and fast sums of gradients, and the optimizer.
pub trait Optimization: Buffers {
    /// Rounds each of the bucket's segments of `gradient` once (ties to even) to `round(g * 2^exponent)` and adds it to
    /// `sums`, which holds the bucket's elements.
    ///
    /// `flags[i]`, one for each segment of the whole vector, becomes the maximum of itself and the flag of segment `i`. That flag is 0 if
    /// every |q| is at most `2^limit_bits`, else the number of powers of two by which it is exceeded (so that `exponent - flag` fits), or
    /// [`FLAG_NOT_FINITE`](super::FLAG_NOT_FINITE). The sums of a flagged segment are unspecified.
    fn accumulate_fixed(
        &self,
        gradient: &Self::Reals,
        bucket: &Bucket<'_>,
        limit_bits: u32,
        sums: &mut Self::Integers,
        flags: &mut Self::Integers,
    ) -> Result<()>;

    /// `gradient = sums * 2^-exponent / divisor` in the bucket's segments, computed in f64 and rounded once.
    fn fixed_to_gradient(
        &self,
        sums: &Self::Integers,
        bucket: &Bucket<'_>,
        divisor: f64,
        gradient: &mut Self::Reals,
    ) -> Result<()>;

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

    /// For each segment, the largest absolute value of `vector` in it (for the next step's exponents).
    fn max_abs(&self, vector: &Self::Reals, segments: &[Segment]) -> Result<Vec<f32>>;

    /// Sum of squares in f64, in a fixed order.
    fn squared_norm(&self, vector: &Self::Reals) -> Result<f64>;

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
