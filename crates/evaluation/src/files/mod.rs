//! The directories and files that evaluations write and read.

pub(crate) mod lines;
pub(crate) mod own_directory;
pub(crate) mod results;

use ballast_adapter::Saved;
use ballast_common::Failure;
use std::path::Path;

/// Writes a variant of the adapter in the first directory into the second, unless it is there already.
pub type WriteAdapter = fn(&Saved, &Path, &Path) -> Result<(), Failure>;
