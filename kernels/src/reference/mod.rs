//! An f64 version of every operation of the contract: plain loops over plain slices, simple enough to be obviously correct.
//!
//! Matrices are row-major. Each gradient is tested with central finite differences of its forward function. [`ReferenceBackend`] makes a
//! backend of these functions, so that whole models can run in f64. The file of a subject has its functions, the backend's methods and the
//! tests of its gradients.

mod attention;
mod backend;
mod buffers;
mod decoding;
mod distances;
mod fixed;
mod gated;
mod head;
mod linear;
mod norm;
mod optimizer;
mod rotary;
mod rounding;
mod rows;
mod weights;

#[cfg(test)]
mod finite_differences;
#[cfg(test)]
mod tests;

pub use attention::*;
pub use backend::*;
pub use buffers::*;
pub use decoding::*;
pub use fixed::*;
pub use gated::*;
pub use head::*;
pub use linear::*;
pub use norm::*;
pub use optimizer::*;
pub use rotary::*;
pub use rounding::*;
pub use rows::*;
pub use weights::*;
