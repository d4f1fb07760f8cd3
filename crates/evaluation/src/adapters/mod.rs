//! Makes new adapters and models of the adapters of runs. The arithmetic and the formats are those of [`ballast_adapter`];
//! here they meet what a run knows: its base model, system prompt and chat template.

mod export;
mod project;
mod sum;
mod write;

pub use export::Export;
pub use project::project;
pub use sum::sum;
pub(crate) use write::write_once;

use ballast_adapter::Saved;
use ballast_common::Failure;
use ballast_launch::Reporter;
use ballast_launch::run_directory::adapter_with_warning;
use std::path::{Path, PathBuf};

/// Reads the adapter of a run, a checkpoint or a directory. Also returns its directory.
pub(crate) fn read(named: &Path, reporter: &dyn Reporter) -> Result<(Saved, PathBuf), Failure> {
    let directory = adapter_with_warning(named, reporter)?;
    Ok((ballast_adapter::read(&directory)?, directory))
}
