//! Implements the backend traits: allocates the buffers of each operation, and computes nothing.

mod decoding;
mod optimization;

use crate::contract::{Backend, Result};
use crate::dry_run::DryRun;
use crate::footprint::Footprint;

impl<F: Footprint> Backend for DryRun<F> {
    fn name(&self) -> &'static str {
        "dry run"
    }

    fn arithmetic(&self) -> Result<String> {
        Ok(format!("none; sizes of {:?}", self.footprint))
    }

    fn synchronize(&self) -> Result<()> {
        Ok(())
    }
}
