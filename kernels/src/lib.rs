//! Tensor operations of LoRA training: the [`Backend`] contract and its implementations.
//!
//! The contract consists of the operations that can be fast on a device, not of a general tensor algebra: every method is one fused pass
//! over memory. [`cpu::CpuBackend`] and `CudaBackend` implement it; [`reference`] has an f64 version of each operation, and [`conformance`]
//! compares any backend with it. [`dry_run::DryRun`] computes nothing and only counts memory.
//!
//! # Exactness
//! For one binary on one kind of device, the bits of every result are a function of the operands and their shapes alone. They never depend
//! on the number of threads, on timing, or on earlier operations.

#![deny(unsafe_code)]

mod adamw;
mod arena;
mod check;
mod contract;
pub mod cpu;
#[cfg(feature = "cuda")]
pub mod cuda;
pub mod dry_run;
mod error;
mod footprint;
mod free_list;
mod frozen_weight;
mod layout;
mod philox;
mod slabs;
mod storage;

#[cfg(any(test, feature = "reference"))]
pub mod conformance;
#[cfg(any(test, feature = "reference"))]
pub mod reference;

pub use contract::*;
pub use error::KernelError;
pub use footprint::{Footprint, OtherMemory};
pub use frozen_weight::{Encoded, FrozenWeight};
pub use layout::PackedLayout;
pub use philox::Philox;
pub use storage::Storage;
