//! Selects the files of a model on the hub and downloads them.

use crate::base_model::METADATA_FILES;
use crate::config;
use crate::{Error, files, safetensors};
use ballast_hub::Hub;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const CONFIG: &str = "config.json";

/// Downloads configuration, tokenizer and safetensors and returns their directory.
pub(crate) fn checkpoint(hub: &Hub, name: &str, revision: &str) -> Result<PathBuf, Error> {
    let snapshot = hub.model(name, revision)?;
    if !snapshot.has(CONFIG) {
        return Err(snapshot.lacks(CONFIG, &list_gguf(name, snapshot.files())).into());
    }
    snapshot.fetch([CONFIG])?;
    // Check this before downloading gigabytes.
    check_architecture(&snapshot.directory().join(CONFIG))?;
    if !snapshot.has(safetensors::SINGLE) && !snapshot.has(safetensors::INDEX) {
        return Err(snapshot.lacks("safetensors", &list_gguf(name, snapshot.files())).into());
    }
    snapshot.fetch(METADATA_FILES.into_iter().filter(|file| snapshot.has(file)))?;
    if snapshot.has(safetensors::SINGLE) {
        snapshot.fetch([safetensors::SINGLE])?;
    } else {
        snapshot.fetch([safetensors::INDEX])?;
        let index = snapshot.directory().join(safetensors::INDEX);
        let shards = shards(&index)?;
        if let Some(shard) = shards.iter().find(|shard| !snapshot.has(shard)) {
            if snapshot.is_cached() {
                return Err(snapshot.lacks(shard, "").into());
            }
            return Err(Error::malformed(&index, format!("names {shard}, which {name} does not hold")));
        }
        snapshot.fetch(shards.iter().map(String::as_str))?;
    }
    snapshot.remember()?;
    Ok(snapshot.directory())
}

/// Downloads a single GGUF file and returns its path.
pub(crate) fn gguf(hub: &Hub, name: &str, file: &str, revision: &str) -> Result<PathBuf, Error> {
    let snapshot = hub.model(name, revision)?;
    if !snapshot.has(file) {
        return Err(snapshot.lacks(file, &list_gguf(name, snapshot.files())).into());
    }
    snapshot.fetch([file])?;
    snapshot.remember()?;
    Ok(snapshot.directory().join(file))
}

fn check_architecture(path: &Path) -> Result<(), Error> {
    let config = files::read_object(path, files::CONFIG_LIMIT)?.unwrap_or_default();
    config::parse(&config, path).map(drop)
}

/// The shards listed in an index.
fn shards(index: &Path) -> Result<BTreeSet<String>, Error> {
    let bytes = files::read(index, files::INDEX_LIMIT)?.unwrap_or_default();
    Ok(safetensors::parse_index(&bytes, index)?.into_values().collect())
}

fn list_gguf(name: &str, files: &BTreeSet<String>) -> String {
    let sources: Vec<_> =
        files.iter().filter(|f| f.ends_with(".gguf")).take(20).map(|f| format!("hf:{name}/{f}")).collect();
    if sources.is_empty() { String::new() } else { format!("; its GGUF files are {}", sources.join(", ")) }
}
