//! Compatibility with earlier releases: their run files give the same adapters, their run directories can be continued,
//! their evaluations are read, and their commands, options, keys and messages still work.
//! `fixtures/released` has a folder for each release.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod commands;
mod evaluations;
mod run_file;
mod runs;
mod wire;

use anyhow::Result;
use ballast_e2e::tiny::{Scene, fixture, play_on};
use serde::de::DeserializeOwned;
use std::fs;
use std::path::{Path, PathBuf};

/// The folders of all releases.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(fixture("released")).unwrap().map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

/// Runs a test in a copy of a release's folder, whose files name each other by relative paths.
fn play_in_copy(release: &Path, run_file: &str, test: impl FnOnce(&Scene) -> Result<()>) -> Result<()> {
    play_on(release.join(run_file), |scene| {
        copy(release, &scene.path(""))?;
        test(scene)
    })
}

/// Copies a folder with its subfolders.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, copied) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            copy(&path, &copied)?;
        } else {
            fs::copy(&path, &copied)?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn read_json<T: DeserializeOwned>(path: &Path) -> T {
    serde_json::from_str(&read(path)).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}
