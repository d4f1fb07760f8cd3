//! The backend equals the reference's functions, except that values are rounded to f32 when they are read.

use super::{ReferenceBackend, Rounding};
use crate::conformance::{Precision, check_errors, check_fixed_point, distance, families};

fn exact() -> ReferenceBackend {
    ReferenceBackend::new(Rounding::Exact)
}

// The straightforward bf16 backend must not be less precise than the suite's straightforward bf16 implementation.
crate::conformance_suite!(bf16, ReferenceBackend::new(Rounding::Bf16), Precision::Bf16);

/// Results are rounded to f32 when they are read: an error of half a unit in the last place.
#[test]
fn only_narrowing_separates_it_from_its_functions() {
    let narrowing = f64::from(f32::EPSILON) / 2.0;
    for (name, family) in families::<ReferenceBackend>() {
        for comparison in family(&exact()) {
            let (distance, what) = (distance(&comparison.got, &comparison.want), &comparison.what);
            assert!(distance <= roundings(what) * narrowing, "{name}: {what}: {distance:e}");
        }
    }
}

/// Number of roundings between a result and the expected value. In two cases the expected value is computed from results that were already
/// rounded: the gradient of cross-entropy from the losses (one rounding per nat), and the gradient of a norm with a single element, a
/// difference of nearly equal terms, from the residual sum.
fn roundings(what: &str) -> f64 {
    match what {
        what if what.starts_with("d_hidden by its losses") => 8.0,
        what if what.starts_with("rms_norm_backward [1, 1 x 1]") => 3.0,
        _ => 1.0,
    }
}

#[test]
fn fixed_point() {
    check_fixed_point(&exact());
}

#[test]
fn errors() {
    check_errors(&exact());
}
