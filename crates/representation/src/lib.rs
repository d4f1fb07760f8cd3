//! The mathematics of hidden states and updates, without models, files or clocks.
//!
//! [`separation`] and [`geometry`] are analyses of Jain et al. (2407.10264). [`ranker`] is safety representation ranking (Du et al.,
//! 2505.15710), and [`scorers`] trains it together with its controls. All sums are in f64 and in a fixed order.
#![forbid(unsafe_code)]

mod adamw;
mod eigen;
pub mod geometry;
mod gram;
mod matrix;
mod probe;
mod random;
pub mod ranker;
pub mod scorers;
pub mod separation;

pub use matrix::Matrix;

#[cfg(test)]
#[track_caller]
fn assert_close(found: &[f64], expected: &[f64], tolerance: f64) {
    assert_eq!(found.len(), expected.len());
    let is_close = found.iter().zip(expected).all(|(found, expected)| (found - expected).abs() <= tolerance);
    assert!(is_close, "{found:?} is not {expected:?}");
}
