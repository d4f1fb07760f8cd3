//! Writes adapters as PEFT directories that all tools read alike.

use crate::args::LogFormat;
use crate::screen::{self, Screen};
use ballast_adapter::OutDirectory;
use ballast_adapter::Saved;
use ballast_common::{ErrorCode, Failure, json};
use ballast_launch::run_directory::TrainedWith;
use ballast_storage::checkpoint::{ADAPTER_CONFIG, ADAPTER_MODEL, AdapterConfig};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Values of vLLM's `--max-lora-rank`. The first is its default.
const SERVED_RANKS: [usize; 7] = [16, 32, 64, 128, 256, 320, 512];

/// Writes an adapter, and tells the user.
pub(super) fn write(
    saved: &Saved,
    settings: Option<&TrainedWith>,
    directory: OutDirectory,
    screen: &Screen,
) -> anyhow::Result<()> {
    let (rank, out) = (saved.delta.rank(), put(saved, settings, directory)?);
    match screen.format() {
        LogFormat::Json => screen.json(&json!({"event": "adapter_written", "adapter": out, "rank": rank})),
        LogFormat::Text => {
            screen::print(&format!("adapter     {}\nrank        {rank}{}\n", out.display(), served(rank)))?
        }
    }
    Ok(())
}

/// Writes an adapter whose layers have one rank and a scaling of 1, with the settings of the run that it comes from. Returns the directory.
fn put(saved: &Saved, settings: Option<&TrainedWith>, directory: OutDirectory) -> anyhow::Result<PathBuf> {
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
    if let Some(settings) = settings {
        directory.put(TrainedWith::FILE, &json::file(settings))?;
    }
    directory.put(ADAPTER_CONFIG, &config.to_json())?;
    Ok(directory.finish(ADAPTER_CONFIG)?)
}

/// The same for a variant of the adapter in `source`, unless an earlier call has written it there.
pub(crate) fn put_once(saved: &Saved, source: &Path, directory: &Path) -> anyhow::Result<()> {
    if !directory.join(ADAPTER_CONFIG).is_file() {
        put(saved, TrainedWith::find(source)?.as_ref(), OutDirectory::create(directory)?)?;
        return Ok(());
    }
    let there = std::fs::read(directory.join(ADAPTER_MODEL)).unwrap_or_default();
    if there == saved.delta.to_safetensors()? {
        return Ok(());
    }
    let message = format!("{} holds another adapter: choose another --out", directory.display());
    Err(Failure::new(ErrorCode::RunDirectoryInUse, message).into())
}

/// What vLLM needs for this rank.
fn served(rank: usize) -> String {
    match SERVED_RANKS.into_iter().find(|served| rank <= *served) {
        Some(16) => String::new(),
        Some(served) => format!(" (vLLM needs --max-lora-rank {served})"),
        None => " (too large for vLLM: merge it with `ballast adapter into-base`)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::served;

    #[test]
    fn vllm_has_certain_ranks() {
        assert_eq!(served(16), "");
        assert_eq!(served(17), " (vLLM needs --max-lora-rank 32)");
        assert_eq!(served(257), " (vLLM needs --max-lora-rank 320)");
        assert!(served(513).contains("into-base"));
    }
}
