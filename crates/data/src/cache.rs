//! The cache of prepared sets: one file each, named by the hash of all its inputs.

use super::codec::{self, Stored};
use super::error::DataError;
use ballast_runfile as runfile;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directory of cached prepared sets.
///
/// # Errors
/// [`DataError::Cache`] when neither the run file nor the environment determines a directory.
pub(super) fn directory(data: &runfile::Data) -> Result<PathBuf, DataError> {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    data.cache_dir
        .clone()
        .or_else(|| set("XDG_CACHE_HOME").map(|cache| cache.join("ballast/prepared")))
        .or_else(|| set("HOME").map(|home| home.join(".cache/ballast/prepared")))
        .ok_or_else(|| DataError::Cache {
            path: "prepared sets".into(),
            reason: "no place to keep them: neither XDG_CACHE_HOME nor HOME is set; set data.cache_dir".into(),
        })
}

/// Reads a prepared set; `None` when it does not exist, an error when it is damaged.
pub(super) fn load(path: &Path) -> Result<Option<Stored>, String> {
    match fs::read(path) {
        Ok(bytes) => codec::decode(&bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

/// Writes a prepared set.
pub(super) fn store(path: &Path, stored: &Stored) -> Result<(), DataError> {
    let bytes = codec::encode(stored).map_err(|e| DataError::cache(path, &e.into()))?;
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(|e| DataError::cache(directory, &e))?;
    }
    write_whole(path, &bytes)
}

/// The prepared rows of a set as JSONL.
pub(super) fn read_rows(path: &Path) -> Result<Vec<u8>, DataError> {
    let missing = || DataError::Cache {
        path: path.to_owned(),
        reason: "the prepared set was deleted from the cache; prepare it again".into(),
    };
    let stored = load(path)
        .map_err(|reason| DataError::Cache { path: path.to_owned(), reason: format!("it is damaged: {reason}") })?
        .ok_or_else(missing)?;
    zstd::decode_all(stored.rows.as_slice()).map_err(|e| DataError::cache(path, &e))
}

/// Suffix of temporary files.
const TEMPORARY: &str = ".tmp";

/// Creates a temporary file next to `path` and keeps it locked while it is written: an unlocked file belongs to a dead
/// process. Names may be taken, because processes in different containers can have the same number.
fn create_temporary(path: &Path, directory: &Path) -> io::Result<(PathBuf, File)> {
    let (name, process) = (path.file_name().unwrap_or_default().to_string_lossy(), std::process::id());
    for number in 0_u32.. {
        let temporary = directory.join(format!("{name}.{process}-{number}{TEMPORARY}"));
        match File::create_new(&temporary) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            // Between creation and lock, another process may have removed the file as one of a dead process.
            Ok(file) if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || file.metadata()?.nlink() == 0 => {}
            created => return created.map(|file| (temporary, file)),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// Removes temporary files that killed processes left in a directory. Files that cannot be removed only take space.
pub(super) fn clear_temporary(directory: &Path) {
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(TEMPORARY));
        let writer = name.and_then(|name| name.rsplit_once('.')?.1.split_once('-'));
        let ours = writer.is_some_and(|(process, number)| [process, number].iter().all(|n| n.parse::<u32>().is_ok()));
        if ours && File::open(&path).is_ok_and(|file| file.try_lock().is_ok()) {
            tracing::info!("removed {}, which a killed preparation left", path.display());
            let _ = fs::remove_file(&path);
        }
    }
}

/// Writes a file atomically: temporary file, fsync, rename, fsync of the directory.
pub(super) fn write_whole(path: &Path, bytes: &[u8]) -> Result<(), DataError> {
    let failed = |error: io::Error| DataError::cache(path, &error);
    let directory = path.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (temporary, mut file) = create_temporary(path, directory).map_err(failed)?;
    let mut write = || {
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(directory)?.sync_all()
    };
    write().map_err(|error| {
        // Remove the incomplete file, and report the first error.
        let _ = fs::remove_file(&temporary);
        failed(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_dead_writer_left_is_removed_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let (living, _locked) = create_temporary(&path("a.prepared"), directory.path()).unwrap();
        let (dead, unlocked) = create_temporary(&path("a.prepared"), directory.path()).unwrap();
        drop(unlocked);
        let others = ["notes.tmp", "a.1-x.tmp", "a.prepared", "b.1-2.tmpl"].map(path);
        others.iter().for_each(|other| fs::write(other, "mine").unwrap());
        clear_temporary(directory.path());
        assert!(living.exists() && !dead.exists() && others.iter().all(|other| other.exists()));
        write_whole(&path("a.prepared"), b"whole").unwrap();
        assert_eq!(fs::read(path("a.prepared")).unwrap(), b"whole");
        clear_temporary(&path("not there"));
    }
}
