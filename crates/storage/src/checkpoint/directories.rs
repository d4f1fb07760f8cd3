//! Checkpoint directories: their names, and which are complete.

use super::{
    manifest::MANIFEST,
    store::{Store, StoreError},
};
use std::{cmp::Reverse, collections::BTreeMap};

const CHECKPOINTS: &str = "checkpoints";

/// Step and generation number of a checkpoint, by which checkpoints are ordered.
pub(super) type Order = (u64, u64);

/// The directory of a checkpoint.
pub(super) fn directory(step: u64, generation: u64) -> String {
    format!("{CHECKPOINTS}/step-{step:08}.g{generation}")
}

/// Step and generation number from the name of a checkpoint directory.
pub(super) fn parse_directory(name: &str) -> Option<Order> {
    let (step, generation) = name.strip_prefix("step-")?.split_once(".g")?;
    Some((step.parse().ok()?, generation.parse().ok()?))
}

/// The files of every checkpoint directory, newest checkpoint first.
pub(super) fn directories(store: &dyn Store) -> Result<Vec<(Order, Vec<String>)>, StoreError> {
    let mut found: BTreeMap<Reverse<Order>, Vec<String>> = BTreeMap::new();
    for name in store.list(CHECKPOINTS)? {
        let key = name.split('/').nth(1).and_then(parse_directory);
        if let Some(key) = key {
            found.entry(Reverse(key)).or_default().push(name);
        }
    }
    Ok(found.into_iter().map(|(Reverse(key), files)| (key, files)).collect())
}

/// Whether a directory with these files is a complete checkpoint.
pub(super) fn is_complete(files: &[String]) -> bool {
    files.iter().any(|name| name.rsplit('/').next() == Some(MANIFEST))
}

/// Step of the newest published checkpoint, whether it is intact or not.
///
/// # Errors
/// When the store fails.
pub fn newest_step(store: &dyn Store) -> Result<Option<u64>, StoreError> {
    let published = directories(store)?.into_iter().find(|(_, files)| is_complete(files));
    Ok(published.map(|((step, _), _)| step))
}

/// Directory of the newest complete checkpoint.
///
/// # Errors
/// When the store fails.
pub fn newest_directory(store: &dyn Store) -> Result<Option<String>, StoreError> {
    Ok(complete_directories(store)?.into_iter().next())
}

/// Directories of all complete checkpoints, newest first.
pub(super) fn complete_directories(store: &dyn Store) -> Result<Vec<String>, StoreError> {
    let complete = directories(store)?.into_iter().filter(|(_, files)| is_complete(files));
    Ok(complete.map(|((step, generation), _)| directory(step, generation)).collect())
}

/// Directories of all complete checkpoints, by step. Of several for one step, the newest.
///
/// # Errors
/// When the store fails.
pub fn complete(store: &dyn Store) -> Result<BTreeMap<u64, String>, StoreError> {
    let complete = directories(store)?.into_iter().rev().filter(|(_, files)| is_complete(files));
    Ok(complete.map(|((step, generation), _)| (step, directory(step, generation))).collect())
}
