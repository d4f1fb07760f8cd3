//! For simulations: a disk that can lose power, and access to its content.

pub use crate::disk::simulated::{Dice, Observer, Platter, SimulatedDisk};

use crate::checkpoint::{self, AdapterShapes, LocalStore};
use crate::ledger::{self, LEDGER, Record};
use std::path::Path;
use std::sync::Arc;

/// The complete records of the ledger in a run directory.
///
/// # Errors
/// What is wrong with the ledger.
pub fn ledger(disk: &SimulatedDisk, run_directory: &Path) -> Result<Vec<Record>, String> {
    let (records, ..) = ledger::read_on(disk, &run_directory.join(LEDGER)).map_err(|e| e.to_string())?;
    Ok(records)
}

/// Steps of all published checkpoints in a run directory.
///
/// # Errors
/// When a checkpoint does not load.
pub fn checkpoints(disk: &SimulatedDisk, run_directory: &Path, shapes: &AdapterShapes) -> Result<Vec<u64>, String> {
    // On a copy, because opening a store changes the disk.
    let copy = Arc::new(SimulatedDisk::new(disk.platter()));
    let store = LocalStore::open_on(copy, run_directory).map_err(|e| e.to_string())?;
    checkpoint::published(&store, shapes)
}
