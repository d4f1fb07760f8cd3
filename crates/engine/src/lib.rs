//! What a worker computes: training and inference. It does not speak to the coordinator.
//!
//! [`trainer::Trainer`] is the step loop. It runs a [`model::Decoder`] on a [`ballast_kernels::Backend`], sums gradients as integers
//! ([`exact`]) over a [`collective::Collective`], and applies AdamW. [`training`] and [`inference`] hide the backend from
//! their users.
#![forbid(unsafe_code)]

pub mod collective;
mod device;
mod error;
pub mod exact;
pub mod generate;
pub mod inference;
pub mod initial;
mod local;
pub mod lora;
pub mod machine;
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
mod state;
mod sums;
pub mod tasks;
mod timing;
pub mod trainer;
pub mod training;

pub use device::{Device, FAST_ON_CUDA, is_slow_on_cuda};
pub use error::WorkerError;
pub use local::LocalOverrides;

/// Target of log lines: users select all lines of a worker with `BALLAST_LOG=ballast_worker=debug`.
const LOG: &str = "ballast_worker::engine";
