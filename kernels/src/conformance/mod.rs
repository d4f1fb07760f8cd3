//! A test suite for all backends. It compares each operation with the f64 [`crate::reference`], also at sizes that are no multiples of a
//! block.
//!
//! Each family of operations has a function that runs its cases on a backend and returns [`Comparison`]s; [`crate::conformance_suite`]
//! makes a test of each. Its `refusals` are the operands that it must refuse. Inputs are read back from the device before they are passed to
//! the reference, so that the rounding of inputs to bf16 does not count as an error: see [`Precision`].

// Panics of this module are failures of the test that uses it.
#![allow(clippy::panic)]

mod attention;
mod buffers;
mod decoding;
mod device;
pub(crate) mod distances;
mod fixed;
pub(crate) mod frozen;
mod gated;
mod head;
mod linear;
mod norm;
mod optimizer;
mod plain;
mod rotary;
mod rows;
mod source;

pub use device::{skip_without_devices, skip_without_our_device};
pub use source::Source;

use crate::{Backend, KernelError};

/// The storage type of a backend, which determines the allowed error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// f32: each output has its own limit, in units of f32's rounding error.
    F32,
    /// bf16: the error may be up to twice that of a straightforward bf16 implementation, plus the limit for f32.
    Bf16,
}

/// Unit roundoff of f32.
const F32_ROUNDING: f64 = 6e-8;
/// Unit roundoff of bf16.
const BF16_ROUNDING: f64 = 1.0 / 256.0;
/// With fewer elements, one implementation may have smaller rounding errors than another by chance.
const FEW: usize = 64;

/// An output of a backend for one case, with the expected values.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Operation, output and case.
    pub what: String,
    /// The values of the backend.
    pub got: Vec<f32>,
    /// The values of the reference.
    pub want: Vec<f64>,
    /// Allowed error, in units of f32's rounding error.
    pub units: f64,
    /// The values of a straightforward bf16 implementation.
    pub plain: Vec<f64>,
}

impl Comparison {
    /// An output in the backend's storage type, which a straightforward bf16 implementation rounds once.
    fn stored(what: impl Into<String>, got: Vec<f32>, want: Vec<f64>, units: f64) -> Self {
        let plain = plain::rounded(&want);
        Self { what: what.into(), got, want, units, plain }
    }

    /// An output in f32, which a straightforward bf16 implementation computes exactly.
    fn real(what: impl Into<String>, got: Vec<f32>, want: Vec<f64>, units: f64) -> Self {
        let plain = want.clone();
        Self { what: what.into(), got, want, units, plain }
    }

    /// The same, if a straightforward bf16 implementation gives `plain`.
    fn plainly(self, plain: Vec<f64>) -> Self {
        Self { plain, ..self }
    }

    /// The allowed error.
    #[must_use]
    pub fn bound(&self, precision: Precision) -> f64 {
        let roundings = self.units * F32_ROUNDING;
        if precision == Precision::F32 || self.plain == self.want {
            return roundings;
        }
        let plain = relative_error(self.plain.iter().copied(), &self.want);
        let least = if self.want.len() < FEW { BF16_ROUNDING } else { 0.0 };
        roundings + 2.0 * plain.max(least)
    }

    /// Panics if the error is larger than [`Comparison::bound`].
    pub fn check(&self, precision: Precision) {
        let (distance, bound) = (distance(&self.got, &self.want), self.bound(precision));
        // This comparison is false for NaN.
        assert!(distance <= bound, "{}: {distance:e} > {bound:e}", self.what);
    }
}

/// `‖got - want‖ / ‖want‖`. NaN if either contains a NaN; infinite if the lengths differ or only `want` is all zero.
#[must_use]
pub fn distance(got: &[f32], want: &[f64]) -> f64 {
    if got.len() != want.len() {
        return f64::INFINITY;
    }
    relative_error(got.iter().map(|&got| f64::from(got)), want)
}

fn relative_error(got: impl Iterator<Item = f64>, want: &[f64]) -> f64 {
    let error: f64 = got.zip(want).map(|(got, want)| (got - want).powi(2)).sum();
    let norm: f64 = want.iter().map(|want| want * want).sum();
    if error == 0.0 { 0.0 } else { (error / norm).sqrt() }
}

/// A family of operations: runs its cases and returns the comparisons.
pub type Family<B> = fn(&B) -> Vec<Comparison>;

/// All floating-point families, by name.
#[must_use]
pub fn families<B: Backend>() -> Vec<(&'static str, Family<B>)> {
    vec![
        ("rows", rows::compare),
        ("norm", norm::compare),
        ("linear", linear::compare),
        ("rotary", rotary::compare),
        ("attention", attention::compare),
        ("decoding", decoding::compare),
        ("gated", gated::compare),
        ("head", head::compare),
        ("distances", distances::compare),
        ("optimizer", optimizer::compare),
    ]
}

/// The same with smaller shapes, for slow devices.
#[must_use]
pub fn short_families<B: Backend>() -> Vec<(&'static str, Family<B>)> {
    let short = |(name, family): (&'static str, Family<B>)| match name {
        "attention" => (name, attention::compare_short as Family<B>),
        "head" => (name, head::compare_short as Family<B>),
        "linear" => (name, linear::compare_short as Family<B>),
        _ => (name, family),
    };
    families().into_iter().map(short).collect()
}

/// Checks one family. `twins` must give the same bits as `backend`.
///
/// # Panics
/// When the family is unknown, an error is too large, or a bit differs.
pub fn check_family<B: Backend>(backend: &B, twins: &[B], name: &str, precision: Precision) {
    check_one_of(&families::<B>(), backend, twins, name, precision);
}

/// The same for one of [`short_families`].
///
/// # Panics
/// As [`check_family`].
pub fn check_short_family<B: Backend>(backend: &B, name: &str, precision: Precision) {
    check_one_of(&short_families::<B>(), backend, &[], name, precision);
}

fn check_one_of<B: Backend>(
    families: &[(&str, Family<B>)],
    backend: &B,
    twins: &[B],
    name: &str,
    precision: Precision,
) {
    let (_, family) = families.iter().find(|(known, _)| *known == name).expect("a known family");
    let comparisons = family(backend);
    assert!(!comparisons.is_empty());
    comparisons.iter().for_each(|comparison| comparison.check(precision));
    for twin in twins {
        for (a, b) in comparisons.iter().zip(&family(twin)) {
            let same = a.got.iter().zip(&b.got).all(|(a, b)| a.to_bits() == b.to_bits());
            assert!(same && a.got.len() == b.got.len(), "{}: the bits differ", a.what);
        }
    }
}

/// Checks fixed-point operations, which must be exact.
pub fn check_fixed_point<B: Backend>(backend: &B) {
    fixed::check(backend);
}

/// Checks that frozen weights give the same results in every form.
pub fn check_frozen_weights<B: Backend>(backend: &B) {
    frozen::check(backend);
}

/// Checks that operands whose shapes do not match are refused.
pub fn check_errors<B: Backend>(backend: &B) {
    buffers::refusals(backend);
    frozen::refusals(backend);
    linear::refusals(backend);
    norm::refusals(backend);
    gated::refusals(backend);
    attention::refusals(backend);
    decoding::refusals(backend);
    rotary::refusals(backend);
    rows::refusals(backend);
    fixed::refusals(backend);
    optimizer::refusals(backend);
    head::refusals(backend);
    distances::refusals(backend);
}

/// Checks that the call failed with a shape error that names the operation.
fn refused(name: &str, result: Result<(), KernelError>) {
    match result {
        Err(KernelError::Shape { operation, .. }) => assert_eq!(operation, name),
        other => panic!("{name}: {other:?}"),
    }
}

/// Unwraps a backend's result.
fn ok<T>(result: Result<T, KernelError>) -> T {
    result.unwrap_or_else(|error| panic!("{error}"))
}

fn widen(values: &[f32]) -> Vec<f64> {
    values.iter().copied().map(f64::from).collect()
}

/// Defines a module of conformance tests: `$backend` is an expression that creates a backend, `$precision` its [`conformance::Precision`].
/// With `$twin`, floating-point results must have the same bits on that backend.
#[macro_export]
macro_rules! conformance_suite {
    ($module:ident, $backend:expr, $precision:expr $(, $twin:expr)?) => {
        mod $module {
            use super::*;
            $crate::conformance_suite!(@families $backend, [$($twin)?], $precision;
                rows norm linear rotary attention decoding gated head distances optimizer);

            #[test]
            fn fixed_point() {
                $crate::conformance::check_fixed_point(&$backend);
            }

            #[test]
            fn frozen_weights() {
                $crate::conformance::check_frozen_weights(&$backend);
            }

            #[test]
            fn errors() {
                $crate::conformance::check_errors(&$backend);
            }
        }
    };
    (@families $backend:expr, $twins:tt, $precision:expr; $($family:ident)*) => {$(
        #[test]
        fn $family() {
            $crate::conformance::check_family(&$backend, &$twins, stringify!($family), $precision);
        }
    )*};
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_notices_damage() {
        let want = vec![1.0, 2.0, 3.0];
        let check = |got: Vec<f32>| {
            let comparison = Comparison::real("test", got, want.clone(), 10.0);
            std::panic::catch_unwind(move || comparison.check(Precision::F32)).is_ok()
        };
        assert!(check(vec![1.0, 2.0, 3.0]));
        assert!(!check(vec![1.0, 2.0, 3.001]));
        assert!(!check(vec![1.0, f32::NAN, 3.0]));
        assert!(!check(vec![1.0, 2.0]));
        assert!(!check(vec![f32::INFINITY, 2.0, 3.0]));
        assert!(distance(&[1.0], &[0.0]).is_infinite());
        assert!(distance(&[f32::NAN], &[f64::NAN]).is_nan());
    }

    #[test]
    fn a_bf16_backend_may_round_twice_as_badly_and_no_worse() {
        let want: Vec<f64> = (0..1000).map(|i| 1.0 + f64::from(i) / 1000.0).collect();
        let off = |factor: f64| -> Vec<f32> {
            want.iter().map(|want| (want + factor * (plain::round(*want) - want)) as f32).collect()
        };
        let fits = |got: Vec<f32>, precision| {
            let comparison = Comparison::stored("test", got, want.clone(), 2.0);
            distance(&comparison.got, &comparison.want) <= comparison.bound(precision)
        };
        assert!(fits(off(1.9), Precision::Bf16) && !fits(off(2.1), Precision::Bf16));
        assert!(fits(off(0.0), Precision::F32) && !fits(off(0.01), Precision::F32));
    }
}
