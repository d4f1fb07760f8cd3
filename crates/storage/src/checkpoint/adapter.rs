//! Writes the trained adapter as a PEFT directory.

use super::{
    ADAPTER_CONFIG, ADAPTER_MODEL, AdapterConfig,
    load::Checkpoint,
    manifest::sha256_hex,
    store::{Store, StoreError},
    tensors::AVERAGE,
};
use ballast_common::{ErrorCode, Failure};
use safetensors::{SafeTensorError, SafeTensors, serialize};
use std::collections::HashMap;

const ADAPTER: &str = "adapter";
/// Directory of the adapter's moving average.
pub const AVERAGED_ADAPTER: &str = "adapter-ema";

/// The published adapter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalAdapter {
    /// Its directory, relative to the run directory.
    pub directory: &'static str,
    /// SHA-256 (hex) of `adapter_model.safetensors`.
    pub sha256: String,
}

/// Writes `adapter/`. The files depend on nothing but tensors and configuration.
///
/// # Errors
/// When the store fails.
pub fn publish_adapter(store: &dyn Store, adapter: &[u8], config: &AdapterConfig) -> Result<FinalAdapter, StoreError> {
    write(store, ADAPTER, adapter, config)?;
    Ok(FinalAdapter { directory: ADAPTER, sha256: sha256_hex(adapter) })
}

/// Writes the moving average in a checkpoint as an adapter, if there is one.
///
/// # Errors
/// When the store fails.
pub fn publish_average(store: &dyn Store, checkpoint: &Checkpoint, config: &AdapterConfig) -> Result<(), Failure> {
    let corrupt =
        |e: SafeTensorError| Failure::new(ErrorCode::CheckpointCorrupt, format!("{}: {e}", checkpoint.directory));
    let optimizer = SafeTensors::deserialize(&checkpoint.optimizer).map_err(corrupt)?;
    let average: Vec<_> =
        optimizer.iter().filter_map(|(name, view)| Some((name.strip_prefix(AVERAGE)?, view))).collect();
    if average.is_empty() {
        return Ok(());
    }
    // Loaders of PyTorch checkpoints need `format`.
    let metadata = HashMap::from([("format".to_owned(), "pt".to_owned())]);
    Ok(write(store, AVERAGED_ADAPTER, &serialize(average, Some(metadata)).map_err(corrupt)?, config)?)
}

fn write(store: &dyn Store, directory: &str, adapter: &[u8], config: &AdapterConfig) -> Result<(), StoreError> {
    store.put(&format!("{directory}/{ADAPTER_CONFIG}"), &config.to_json())?;
    store.put(&format!("{directory}/{ADAPTER_MODEL}"), adapter)
}
