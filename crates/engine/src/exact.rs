//! Exact sums: gradients are added as integers, so the order of additions does not change a bit.
//!
//! Each micro-batch's f32 gradient is rounded once to `round(g * 2^exponent)`, with one exponent per tensor. Integer addition is
//! associative, so the result depends neither on the number of ranks nor on how they divide the work. This module contains the pure
//! functions for exponents, limits and flags.

use ballast_kernels::FLAG_NOT_FINITE;
use ballast_proto::v1::NonFinite;

/// Exponent of tensors whose gradient is not known yet: a resolution of 2.3e-10, and room for values up to 6.7e7 in each of 16
/// micro-batches.
const INITIAL_EXPONENT: i32 = 32;

/// Number of bits of the largest element of the last step's gradient sum. Elements that are 2^16 times smaller still have 24 significant
/// bits, and the gradient may grow by 2^(62 - 40) / micro-batches.
const TARGET_BITS: i32 = 40;

/// Limits of exponents. Only meaningless gradients reach them.
const EXPONENT_LIMIT: i32 = 200;

/// Exponent of loss sums, for a resolution of 2.3e-10 nats.
const LOSS_EXPONENT: i32 = 32;

/// Exponents of the first step: no gradient is known yet.
#[must_use]
pub fn initial_exponents(tensors: usize) -> Vec<i32> {
    vec![INITIAL_EXPONENT; tensors]
}

/// Exponents of the next step. They are computed from each tensor's largest absolute mean gradient in the last step, and the number of loss
/// tokens over which the mean was taken.
///
/// A tensor whose gradient was zero (every `lora_A` while `lora_B` is zero) gets the initial exponent.
#[must_use]
pub fn next_exponents(largest_mean: &[f32], loss_tokens: u64) -> Vec<i32> {
    largest_mean
        .iter()
        .map(|&largest| {
            let sum = f64::from(largest) * loss_tokens as f64;
            if sum > 0.0 {
                (TARGET_BITS - magnitude_bits(sum)).clamp(-EXPONENT_LIMIT, EXPONENT_LIMIT)
            } else {
                INITIAL_EXPONENT
            }
        })
        .collect()
}

/// Whether [`next_exponents`] or [`StepCheck::TooLarge`] can produce this exponent.
#[must_use]
pub fn plausible_exponent(exponent: i32) -> bool {
    (-EXPONENT_LIMIT..=EXPONENT_LIMIT).contains(&exponent)
}

/// `n` with `2^(n - 1) <= value < 2^n`, exactly, for a normal positive number.
fn magnitude_bits(value: f64) -> i32 {
    ((value.to_bits() >> 52) & 0x7ff) as i32 - 1022
}

/// Maximum number of bits of each micro-batch's |q|, so that the sum of `micro_batches` of them stays within 2^62.
#[must_use]
pub fn limit_bits(micro_batches: u32) -> u32 {
    62 - micro_batches.max(1).next_power_of_two().trailing_zeros()
}

/// A micro-batch's summed loss as an integer; `None` if it is not finite or too large.
#[must_use]
pub fn loss_to_fixed(loss: f64, limit_bits: u32) -> Option<i64> {
    let scaled = (loss * 2f64.powi(LOSS_EXPONENT)).round_ties_even();
    (scaled.abs() <= 2f64.powi(limit_bits as i32)).then_some(scaled as i64)
}

/// Converts a sum of [`loss_to_fixed`] back to nats.
#[must_use]
pub fn loss_from_fixed(sum: i64) -> f64 {
    sum as f64 * 2f64.powi(-LOSS_EXPONENT)
}

/// Number of flags for gradients of micro-batches, and for losses. It is fixed because device memory is planned. If there are more
/// micro-batches, neighbours share a flag and are reported together.
const SLOTS: usize = 512;

/// Problems of the micro-batches of a step. Flags of different micro-batches and ranks are merged by their maximum, so the result does not
/// depend on which rank summed what, and every rank knows which micro-batches were not finite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flags {
    tensors: usize,
    micro_batches: u32,
    /// One flag per tensor, as set by [`ballast_kernels::FixedPointOps::accumulate_fixed`]; then the flags of micro-batches whose gradient was
    /// not finite, and of those whose loss was not.
    merged: Vec<i64>,
}

/// The result of a step, according to the flags of all ranks.
#[derive(Clone, Debug, PartialEq)]
pub enum StepCheck {
    /// All values are in range: the sums are valid.
    InRange,
    /// Some values were too large: the step must be recomputed with these exponents, which are the same on every rank.
    TooLarge {
        /// The reduced exponents.
        exponents: Vec<i32>,
    },
    /// A value was not finite.
    NotFinite {
        /// The micro-batches with such values, in order.
        micro_batches: Vec<NonFinite>,
    },
}

impl Flags {
    /// Flags for an adapter with this number of tensors.
    #[must_use]
    pub fn new(tensors: usize) -> Self {
        Self { tensors, micro_batches: 0, merged: vec![0; tensors + 2 * SLOTS] }
    }

    /// Clears the flags for a step with this number of micro-batches.
    pub fn begin(&mut self, micro_batches: u32) {
        self.merged.fill(0);
        self.micro_batches = micro_batches;
    }

    /// Index of a micro-batch's flag.
    fn slot(&self, micro_batch: u32) -> usize {
        let all = (self.micro_batches as usize).max(SLOTS);
        (micro_batch as usize * SLOTS / all).min(SLOTS - 1)
    }

    /// Merges the flags of one micro-batch; `loss_fits` is whether its loss is finite and in range.
    pub fn merge(&mut self, micro_batch: u32, tensors: &[i64], loss_fits: bool) {
        for (merged, &flag) in self.merged.iter_mut().zip(tensors) {
            *merged = flag.max(*merged);
        }
        let slot = self.tensors + self.slot(micro_batch);
        self.merged[slot] |= i64::from(tensors.contains(&FLAG_NOT_FINITE));
        self.merged[slot + SLOTS] |= i64::from(!loss_fits);
    }

    /// The flags, to be max-reduced over all ranks.
    #[must_use]
    pub fn as_slice(&self) -> &[i64] {
        &self.merged
    }

    /// The flags, to be overwritten with those reduced over all ranks.
    pub fn as_mut_slice(&mut self) -> &mut [i64] {
        &mut self.merged
    }

    /// Evaluates flags that were reduced over all ranks.
    #[must_use]
    pub fn check(&self, exponents: &[i32]) -> StepCheck {
        let (flags, met) = self.merged.split_at(self.tensors);
        let named = |micro_batch| {
            let slot = self.slot(micro_batch);
            NonFinite { micro_batch, loss: met[slot + SLOTS] != 0, gradient: met[slot] != 0 }
        };
        let all = (0..self.micro_batches).map(named);
        let micro_batches: Vec<NonFinite> = all.filter(|met| met.loss || met.gradient).collect();
        if !micro_batches.is_empty() {
            return StepCheck::NotFinite { micro_batches };
        }
        if flags.iter().all(|&flag| flag == 0) {
            return StepCheck::InRange;
        }
        let lowered = |(&exponent, &flag): (&i32, &i64)| exponent - i32::try_from(flag).unwrap_or(EXPONENT_LIMIT);
        StepCheck::TooLarge { exponents: exponents.iter().zip(flags).map(lowered).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn magnitudes_are_exact_at_powers_of_two() {
        for (value, bits) in [(1.0, 1), (1.5, 1), (2.0, 2), (0.5, 0), (0.75, 0), (0.25, -1), (1e-30, -99)] {
            assert_eq!(magnitude_bits(value), bits, "{value}");
        }
    }

    #[test]
    fn zero_tensors_get_the_initial_exponent() {
        assert_eq!(next_exponents(&[0.0, 1.0, 2.0], 1), [32, 39, 38]);
        assert_eq!(initial_exponents(2), [32, 32]);
    }

    #[test]
    fn headroom_is_shared_by_the_micro_batches_of_the_step() {
        assert_eq!([1, 2, 3, 4, 5, 64, 65].map(limit_bits), [62, 61, 60, 60, 59, 56, 55]);
    }

    fn merged(micro_batches: &[(u32, [i64; 2], bool)]) -> Flags {
        let mut flags = Flags::new(2);
        flags.begin(6);
        for (index, tensors, loss_fits) in micro_batches {
            flags.merge(*index, tensors, *loss_fits);
        }
        flags
    }

    #[test]
    fn flags_lower_only_what_overflowed_and_by_the_most() {
        assert_eq!(merged(&[(0, [0, 0], true)]).check(&[32, 10]), StepCheck::InRange);
        let overflowed = merged(&[(0, [0, 3], true), (1, [0, 1], true)]);
        assert_eq!(overflowed.check(&[32, 10]), StepCheck::TooLarge { exponents: vec![32, 7] });
    }

    #[test]
    fn every_micro_batch_that_is_not_finite_is_named_with_what_of_it() {
        let micro_batches =
            [(5, [0, FLAG_NOT_FINITE], true), (2, [FLAG_NOT_FINITE, 9], false), (1, [4, 0], true), (0, [0, 0], false)];
        let named = |micro_batch, loss, gradient| NonFinite { micro_batch, loss, gradient };
        let all = StepCheck::NotFinite {
            micro_batches: vec![named(0, true, false), named(2, true, true), named(5, false, true)],
        };
        assert_eq!(merged(&micro_batches).check(&[32, 10]), all);
        // The maximum of two ranks' flags gives the same result.
        let (mut one, other) = (merged(&micro_batches[..2]), merged(&micro_batches[2..]));
        let both = one.as_mut_slice().iter_mut().zip(other.as_slice());
        both.for_each(|(mine, theirs)| *mine = (*mine).max(*theirs));
        assert_eq!(one.check(&[32, 10]), all);
        // The next step starts without flags.
        one.begin(1);
        assert_eq!(one.check(&[32, 10]), StepCheck::InRange);
    }

    #[test]
    fn neighbouring_micro_batches_share_flags_if_there_are_many() {
        let mut flags = Flags::new(0);
        let before = flags.as_slice().len();
        flags.begin(1024);
        flags.merge(7, &[], false);
        flags.merge(1023, &[], false);
        let StepCheck::NotFinite { micro_batches } = flags.check(&[]) else { panic!("{flags:?}") };
        assert!(micro_batches.iter().map(|m| m.micro_batch).eq([6, 7, 1022, 1023]), "{micro_batches:?}");
        assert_eq!(flags.as_slice().len(), before);
        flags.begin(512);
        flags.merge(511, &[], false);
        let last = NonFinite { micro_batch: 511, loss: true, gradient: false };
        assert_eq!(flags.check(&[]), StepCheck::NotFinite { micro_batches: vec![last] });
    }

    #[test]
    fn losses_convert_back_and_invalid_ones_are_refused() {
        assert_eq!(loss_from_fixed(loss_to_fixed(1234.5, 56).unwrap()), 1234.5);
        for nonsense in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 1e30] {
            assert_eq!(loss_to_fixed(nonsense, 56), None);
        }
    }

    proptest! {
        /// The largest element of an unchanged gradient has the target number of bits, with enough room for steps with up to 2^16
        /// micro-batches.
        #[test]
        fn the_next_step_fits(largest in 1e-30f32..1e30, tokens in 1u64..1_000_000) {
            let exponent = next_exponents(&[largest], tokens)[0];
            let q = f64::from(largest) * tokens as f64 * 2f64.powi(exponent);
            prop_assert!((2f64.powi(TARGET_BITS - 1)..2f64.powi(TARGET_BITS)).contains(&q));
            prop_assert!(TARGET_BITS < limit_bits(1 << 16) as i32);
        }

        /// Sums within the limit cannot overflow.
        #[test]
        fn headroom_never_wraps(micro_batches in 1u32..100_000) {
            let largest = 1i128 << limit_bits(micro_batches);
            prop_assert!(largest * i128::from(micro_batches) <= 1 << 62);
        }
    }
}
