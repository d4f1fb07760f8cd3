//! What every crate needs: errors with stable codes, JSON records, and the seams for fault injection and simulation.
//!
//! [`ErrorCode`] names every error that a user can meet, with its exit code and whether a retry may help.
#![forbid(unsafe_code)]

mod blocking;
mod counted;
mod error;
pub mod fault;
pub mod json;
#[cfg(feature = "grpc")]
mod status;

pub use blocking::Blocking;
pub use counted::counted;
pub use error::{Coded, ErrorCode, Failure, exit};
