//! A worker: it trains one rank of a run.
//!
//! [`trainer::Trainer`] is the step loop. It runs a [`model::Decoder`] on a [`ballast_kernels::Backend`], sums gradients as integers
//! ([`exact`]) over a [`collective::Collective`], and applies AdamW. [`run`] connects it to the coordinator.
#![forbid(unsafe_code)]

pub mod collective;
pub mod delta;
mod device;
mod error;
pub mod evaluate;
pub mod exact;
pub mod generate;
pub mod inference;
pub mod initial;
pub mod lora;
pub mod machine;
mod measure;
pub mod memory;
mod micro_batch;
pub mod model;
mod nonfinite;
mod objective;
pub mod optimizer;
mod packed;
pub mod peft;
pub mod progress;
pub mod sampling;
pub mod schedule;
mod session;
pub mod signals;
#[cfg(feature = "simulation")]
pub mod simulation;
mod state;
mod sums;
mod timing;
pub mod trainer;

pub use device::{Device, FAST_ON_CUDA, is_slow_on_cuda};
pub use error::WorkerError;
pub use session::{WorkerOptions, run};
