//! A directory that belongs to one command, which can go on there and replace its results.

use ballast_common::{ErrorCode, Failure};
use ballast_storage::checkpoint::{LocalStore, Store};
use std::fs;
use std::path::Path;

/// The file that names the command.
const MARK: &str = "written-by";

/// Opens a directory that is new, empty, or was opened by the same command before.
pub(crate) fn open(directory: &Path, command: &str) -> Result<LocalStore, Failure> {
    let mark = format!("ballast {command}\n");
    let has_files = fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    if has_files && !fs::read_to_string(directory.join(MARK)).is_ok_and(|found| found == mark) {
        let message = format!("{} holds other files: choose a new or empty --out", directory.display());
        return Err(Failure::new(ErrorCode::RunDirectoryInUse, message));
    }
    let store = LocalStore::open(directory)?;
    store.put(MARK, mark.as_bytes())?;
    Ok(store)
}
