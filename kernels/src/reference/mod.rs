//! An f64 version of every operation of the contract: plain loops over plain slices, simple enough to be obviously correct.
//!
//! Matrices are row-major. Each gradient is tested with central finite differences of its forward function. [`ReferenceBackend`] makes a
//! backend of these functions, so that whole models can run in f64.

mod attention;
mod backend;
mod distances;
mod exact;
mod head;
mod linear;
mod pointwise;
mod rounding;

#[cfg(test)]
mod finite_differences;

pub use attention::{AttentionGradients, attention, attention_backward};
pub use backend::{Cache, FrozenLinear, Matrix, Packing, ReferenceBackend, RotaryTable, Table};
pub use exact::{adamw, from_fixed, to_fixed};
pub use head::Head;
pub use linear::{LinearGradients, LinearShape, Lora, dropout_mask, linear, linear_backward};
pub use pointwise::{
    embedding, gated, gated_backward, gather_rows, rms_norm, rms_norm_backward, rotary, scale_rows, scatter_rows,
};
pub use rounding::Rounding;
