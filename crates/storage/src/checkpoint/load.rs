//! Loads the newest intact checkpoint.

use super::{
    ADAPTER_MODEL, AdapterShapes,
    directories::complete_directories,
    manifest::{Manifest, Unverified},
    save::{OPTIMIZER, OPTIMIZER_PATH, STATE, StateRecord},
    store::Store,
    validate_adapter, validate_optimizer,
};
use ballast_common::{ErrorCode, Failure};
use bytes::Bytes;

/// A checkpoint whose files have been verified.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// Its directory in the store.
    pub directory: String,
    /// `state.json`.
    pub state: StateRecord,
    /// Bytes of `adapter_model.safetensors`.
    pub adapter: Bytes,
    /// Bytes of `optimizer.safetensors`.
    pub optimizer: Bytes,
}

/// The newest checkpoint that is intact and that `accept` (the ledger) knows, with a warning for every newer one that
/// was rejected. Directories without a manifest are incomplete and ignored.
///
/// # Errors
/// `CheckpointCorrupt` when there are checkpoints but none can be used; `StorageFailed` when the store fails.
pub fn newest(
    store: &dyn Store,
    shapes: &AdapterShapes,
    accept: &dyn Fn(&StateRecord) -> Result<(), String>,
) -> Result<(Option<Checkpoint>, Vec<String>), Failure> {
    let mut warnings = Vec::new();
    for directory in complete_directories(store)? {
        let loaded = load(store, &directory, shapes).and_then(|c| Ok(accept(&c.state).map(|()| c)?));
        match loaded {
            Ok(checkpoint) => return Ok((Some(checkpoint), warnings)),
            // An older checkpoint instead would lose steps without need, and the newer one would be deleted later.
            Err(Unverified::Unavailable(error)) => return Err(error.into()),
            Err(Unverified::Damaged(why)) => warnings.push(format!("passed over {directory}: {why}")),
        }
    }
    if warnings.is_empty() {
        return Ok((None, warnings));
    }
    let message = format!("no checkpoint verifies; {}", warnings.join("; "));
    Err(Failure::new(ErrorCode::CheckpointCorrupt, message))
}

/// Loads and verifies the checkpoint in `directory`.
///
/// # Errors
/// [`Unverified`]
pub fn load(store: &dyn Store, directory: &str, shapes: &AdapterShapes) -> Result<Checkpoint, Unverified> {
    let (manifest, files) = Manifest::verify(store, directory)?;
    let find = |name: &str| files.iter().find(|(n, _)| n == name).map(|(_, bytes)| bytes.clone());
    let file = |name: &str| find(name).ok_or_else(|| format!("its manifest has no {name}"));
    // Version 0.1.0 wrote the optimizer's file beside the adapter.
    let (adapter, optimizer) = (file(ADAPTER_MODEL)?, find(OPTIMIZER).map_or_else(|| file(OPTIMIZER_PATH), Ok)?);
    let state: StateRecord = serde_json::from_slice(&file(STATE)?).map_err(|e| format!("{STATE}: {e}"))?;
    if state.step != manifest.step {
        return Err(format!("{STATE} is of step {}, the manifest of step {}", state.step, manifest.step).into());
    }
    validate_adapter(ADAPTER_MODEL, &adapter, shapes).map_err(|e| e.message)?;
    validate_optimizer(OPTIMIZER, &optimizer, shapes, state.step).map_err(|e| e.message)?;
    Ok(Checkpoint { directory: directory.to_owned(), state, adapter, optimizer })
}

/// Steps of all published checkpoints. Each must load, whatever happened to the disk.
#[cfg(any(test, feature = "simulation"))]
pub(crate) fn published(store: &dyn Store, shapes: &AdapterShapes) -> Result<Vec<u64>, String> {
    let load = |directory: String| {
        let loaded = load(store, &directory, shapes).map_err(|e| format!("{directory} has a manifest, but {e}"))?;
        Ok(loaded.state.step)
    };
    complete_directories(store).map_err(|failure| failure.to_string())?.into_iter().map(load).collect()
}
