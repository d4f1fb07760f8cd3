//! Writes an adapter with the settings of the run that it comes from.

use ballast_adapter::{ADAPTER_CONFIG, ADAPTER_MODEL, OutDirectory, Saved};
use ballast_common::{ErrorCode, Failure, json};
use ballast_launch::run_directory::TrainedWith;
use std::path::Path;

/// Returns the rank of the adapter.
pub(super) fn write(saved: &Saved, settings: Option<TrainedWith>, directory: OutDirectory) -> Result<usize, Failure> {
    if let Some(settings) = settings {
        directory.put(TrainedWith::FILE, &json::file(&settings))?;
    }
    ballast_adapter::write(saved, directory)?;
    Ok(saved.delta.rank())
}

/// Writes a variant of the adapter in `source`, unless an earlier call has written it there.
pub(crate) fn write_once(saved: &Saved, source: &Path, directory: &Path) -> Result<(), Failure> {
    if !directory.join(ADAPTER_CONFIG).is_file() {
        return write(saved, TrainedWith::find(source)?, OutDirectory::create(directory)?).map(drop);
    }
    let there = std::fs::read(directory.join(ADAPTER_MODEL)).unwrap_or_default();
    if there == saved.delta.to_safetensors()? {
        return Ok(());
    }
    let message = format!("{} holds another adapter: choose another --out", directory.display());
    Err(Failure::new(ErrorCode::RunDirectoryInUse, message))
}
