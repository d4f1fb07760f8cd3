//! Checks of shapes and lengths, shared by all backends. Those of one subject are with its trait, in [`crate::contract`].

use crate::KernelError;
use crate::contract::Result;

/// A matrix of any backend.
pub(crate) trait Shaped {
    fn rows(&self) -> usize;
    fn cols(&self) -> usize;
}

impl<M: Shaped> Shaped for &mut M {
    fn rows(&self) -> usize {
        (**self).rows()
    }

    fn cols(&self) -> usize {
        (**self).cols()
    }
}

/// Fails with [`KernelError::Shape`] unless `holds`.
pub(crate) fn ensure(holds: bool, operation: &'static str, detail: impl FnOnce() -> String) -> Result<()> {
    if holds { Ok(()) } else { Err(KernelError::Shape { operation, detail: detail() }) }
}

/// Checks the shape of a matrix.
pub(crate) fn shape(operation: &'static str, name: &str, matrix: &impl Shaped, rows: usize, cols: usize) -> Result<()> {
    ensure(matrix.rows() == rows && matrix.cols() == cols, operation, || {
        format!("{name} is [{}, {}], expected [{rows}, {cols}]", matrix.rows(), matrix.cols())
    })
}

/// Checks a length.
pub(crate) fn length(operation: &'static str, name: &str, got: usize, expected: usize) -> Result<()> {
    ensure(got == expected, operation, || format!("{name} has {got} elements, expected {expected}"))
}

/// Checks that all indices are below `limit`.
pub(crate) fn below(operation: &'static str, name: &str, indices: &[u32], limit: usize) -> Result<()> {
    match indices.iter().find(|&&index| index as usize >= limit) {
        None => Ok(()),
        Some(index) => {
            Err(KernelError::Shape { operation, detail: format!("{name} holds {index}, which is not below {limit}") })
        }
    }
}

/// Checks that a vector of `len` elements has `count` elements from `first` on.
pub(crate) fn range(operation: &'static str, first: usize, count: usize, len: usize) -> Result<()> {
    ensure(first <= len && count <= len - first, operation, || {
        format!("there are no {count} elements from {first} on in a vector of {len}")
    })
}
