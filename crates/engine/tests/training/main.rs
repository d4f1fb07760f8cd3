//! Tests of the trainer on the CPU backend: parity with PEFT, gradients of every variant of the decoder, bits that do not depend on the
//! division of the work or on what is kept, the memory plan, and decoding. Also compares whole models on every backend with an f64
//! reference.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]
#![allow(missing_docs)]

mod aborted;
mod checkpointing;
#[cfg(feature = "cuda")]
mod cuda_memory;
mod decoding;
mod exactness;
mod gradients;
mod measuring;
mod memory;
mod objectives;
mod overlap;
mod parity;
mod resume;
mod shared_prefix;
mod skipping;
mod stored_weights;
mod support;
mod whole_model;
