//! A worker: one rank of a run.
//!
//! [`run`] joins the coordinator and does what it orders. Everything is computed by [`ballast_engine`].
#![forbid(unsafe_code)]

mod session;
pub mod signals;
#[cfg(feature = "simulation")]
pub mod simulation;

pub use session::{WorkerOptions, run};
