//! Writes adapters as PEFT directories that all tools read alike.

use crate::{ADAPTER_CONFIG, ADAPTER_MODEL, AdapterConfig, OutDirectory, Saved};
use ballast_common::{ErrorCode, Failure};

/// Writes an adapter whose layers have one rank and a scaling of 1, as after [`crate::Delta::sum`].
///
/// # Errors
/// When the directory cannot be written.
pub fn write(saved: &Saved, directory: OutDirectory) -> Result<(), Failure> {
    let rank = saved.delta.rank();
    let config = AdapterConfig {
        model_source: saved.base_model.clone().unwrap_or_default(),
        revision: saved.revision.clone(),
        rank: u32::try_from(rank).map_err(|_| Failure::new(ErrorCode::AdapterUnusable, "the rank is too large"))?,
        alpha: rank as f64,
        dropout: 0.0,
        rslora: false,
        target_modules: saved.delta.target_modules(),
    };
    directory.put(ADAPTER_MODEL, &saved.delta.to_safetensors()?)?;
    directory.put(ADAPTER_CONFIG, &config.to_json())?;
    directory.finish(ADAPTER_CONFIG).map(drop)
}
