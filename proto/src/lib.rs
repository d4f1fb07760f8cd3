//! The protocol between coordinator and workers, and the table of errors.
//!
//! [`v1`] holds the types generated from `proto/ballast/v1/*.proto`; [`ErrorCode`] names every error that a user
//! can meet, with its stable code, gRPC status, exit code and whether a retry may help.
#![forbid(unsafe_code)]

mod blocking;
mod codec;
mod convert;
mod counted;
mod error;
pub mod fault;
mod inference;
pub mod json;
mod secret;
pub mod security;
mod sequence;
mod stream;

pub use blocking::Blocking;
pub use counted::counted;
pub use error::{Coded, ErrorCode, Failure, exit};
pub use inference::{ModelSizes, scored_tokens};
pub use secret::CommunicatorSecret;
pub use sequence::common_prefix;

/// Name of the downloaded file with the adapter that training starts from: its parameters as little-endian f32.
pub const INITIAL_ADAPTER: &str = "initial_adapter.f32";

// The full names of all methods as in request paths: `/ballast.v1.Membership/Join`.
include!("generated/methods.rs");

/// Version 1 of the protocol, generated from the `.proto` files by `tests/generated.rs`.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub)]
pub mod v1 {
    include!("generated/ballast.v1.rs");
}
