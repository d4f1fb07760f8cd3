//! Durable data of a run, on a disk or in a bucket: run directory, checkpoints and ledger.
#![forbid(unsafe_code)]

pub mod checkpoint;
pub mod disk;
pub mod ledger;
#[cfg(feature = "simulation")]
pub mod simulation;
