//! Holds the directory of a run while its workers compute tasks before the training.

use crate::{outputs::directory, port::listen::COORDINATOR_URL};
use ballast_common::Failure;
use ballast_storage::checkpoint::{LocalStore, Store};
use ballast_storage::disk::{Lock, RealDisk};
use std::path::Path;

/// Keeps other coordinators out, and tells `ballast status` and `ballast stop` the URL, until it is dropped.
pub(super) struct Claim {
    files: LocalStore,
    _lock: Lock,
}

impl Claim {
    pub(super) fn take(run_directory: &Path, url: &str) -> Result<Self, Failure> {
        let files = LocalStore::open(run_directory)?;
        let lock = directory::lock(&RealDisk, run_directory)?;
        files.put(COORDINATOR_URL, url.as_bytes())?;
        Ok(Self { files, _lock: lock })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Err(error) = self.files.delete(COORDINATOR_URL) {
            tracing::warn!("the run directory still names a coordinator: {error}");
        }
    }
}
