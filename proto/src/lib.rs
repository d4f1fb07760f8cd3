//! The protocol between coordinator and workers.
//!
//! [`v1`] holds the types generated from `proto/ballast/v1/*.proto`.
#![forbid(unsafe_code)]

mod codec;
mod convert;
mod inference;
mod secret;
pub mod security;
mod sequence;
mod stream;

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
