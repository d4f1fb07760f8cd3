//! A backend made of the reference's functions: f64 in memory and arithmetic, on one thread, only for tests.
//!
//! A model on this backend is a reference for the same model on other backends. Values are converted to f32 only where the contract
//! requires it: for uploads, reads and fixed point. With [`Rounding::Bf16`] it is a straightforward bf16 implementation: every activation
//! and every frozen weight is rounded when it is stored, and each operation is otherwise exact.

use super::Rounding;
use super::buffers::Matrix;
use crate::contract::{Backend, Result, Target};

/// The f64 reference as a backend.
#[derive(Clone, Copy, Debug)]
pub struct ReferenceBackend {
    rounding: Rounding,
}

impl ReferenceBackend {
    /// A backend that rounds activations and frozen weights like this.
    #[must_use]
    pub fn new(rounding: Rounding) -> Self {
        Self { rounding }
    }

    /// The values, as stored.
    pub(super) fn stored(&self, values: impl IntoIterator<Item = f64>) -> Vec<f64> {
        values.into_iter().map(|value| self.rounding.round(value)).collect()
    }

    /// Writes a gradient to its target.
    pub(super) fn give(&self, gradient: Vec<f64>, target: Target<'_, Matrix>) {
        match target {
            Target::Overwrite(matrix) => matrix.values = self.stored(gradient),
            Target::Add(matrix) => {
                matrix.values = self.stored(matrix.values.iter().zip(gradient).map(|(before, more)| before + more));
            }
        }
    }
}

impl Backend for ReferenceBackend {
    fn name(&self) -> &'static str {
        "reference"
    }

    fn arithmetic(&self) -> Result<String> {
        Ok(match self.rounding {
            Rounding::Exact => "f64".into(),
            Rounding::Bf16 => "f64, stored as bf16".into(),
        })
    }

    /// Calls have taken effect when they return.
    fn synchronize(&self) -> Result<()> {
        Ok(())
    }
}

pub(super) fn widen(values: &[f32]) -> Vec<f64> {
    values.iter().copied().map(f64::from).collect()
}

pub(super) fn narrow(values: &[f64]) -> Vec<f32> {
    values.iter().map(|&value| value as f32).collect()
}
