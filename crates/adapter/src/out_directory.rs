//! A directory whose files appear complete or not at all.

use ballast_common::{ErrorCode, Failure};
use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Name of the subdirectory in which files are written.
const PARTIAL: &str = ".ballast-partial";

/// The directory that `--out` names. Files are written into a subdirectory, and moved out of it when all are complete. Otherwise, nothing
/// is left.
#[derive(Debug)]
pub struct OutDirectory {
    out: PathBuf,
    partial: PathBuf,
    /// Whether the directory was made here.
    is_new: bool,
    /// Locked as long as files are written, so that a subdirectory of a dead process can be told from one in use.
    _lock: File,
}

impl OutDirectory {
    /// Takes a new or empty directory.
    pub fn create(out: &Path) -> Result<Self, Failure> {
        refuse_files(out)?;
        let is_new = !out.exists();
        let partial = out.join(PARTIAL);
        fs::create_dir_all(&partial).map_err(|error| failed(&partial, &error))?;
        let lock = File::open(&partial).map_err(|error| failed(&partial, &error))?;
        // Some network file systems have no locks.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(refused(out, "another command is writing there"));
        }
        let directory = Self { out: out.to_owned(), partial, is_new, _lock: lock };
        // Another command may have finished since.
        refuse_files(out)?;
        for left in directory.files()? {
            fs::remove_file(&left).map_err(|error| failed(&left, &error))?;
        }
        Ok(directory)
    }

    /// Where to write files until [`Self::finish`].
    pub(crate) fn partial(&self) -> &Path {
        &self.partial
    }

    /// Writes a file.
    pub fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        let path = self.partial.join(name);
        let write = || File::create(&path)?.write_all(bytes);
        write().map_err(|error| failed(&self.out.join(name), &error))
    }

    /// Writes the next part of a file.
    pub(crate) fn append(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        let write = || File::options().create(true).append(true).open(self.partial.join(name))?.write_all(bytes);
        write().map_err(|error| failed(&self.out.join(name), &error))
    }

    /// Makes the files durable and moves them to their place. The `last` one is the one without which nobody reads the others; [`Self::put`]
    /// has written it. Returns the directory.
    pub(crate) fn finish(mut self, last: &str) -> Result<PathBuf, Failure> {
        let mut files = self.files()?;
        files.sort_by_key(|file| file.file_name().is_some_and(|name| name == last));
        let mut moved = Vec::new();
        // Temporary files of libraries are for their owner alone.
        let usual = fs::metadata(self.partial.join(last)).map(|file| file.permissions());
        let usual = usual.map_err(|error| failed(&self.out.join(last), &error))?;
        let result = files.iter().try_for_each(|file| {
            fs::set_permissions(file, usual.clone())?;
            File::open(file)?.sync_all()?;
            let place = self.out.join(file.file_name().unwrap_or_default());
            fs::rename(file, &place)?;
            moved.push(place);
            File::open(&self.out)?.sync_all()
        });
        if let Err(error) = result {
            moved.iter().for_each(|file| drop(fs::remove_file(file)));
            return Err(failed(&self.out, &error));
        }
        self.is_new = false;
        Ok(self.out.clone())
    }

    fn files(&self) -> Result<Vec<PathBuf>, Failure> {
        let entries = fs::read_dir(&self.partial).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        entries.map_err(|error: io::Error| failed(&self.partial, &error))
    }
}

impl Drop for OutDirectory {
    fn drop(&mut self) {
        // If this fails, the next command with this directory removes what is left.
        let _ = fs::remove_dir_all(&self.partial);
        if self.is_new {
            let _ = fs::remove_dir(&self.out);
        }
    }
}

/// Refuses a directory with files of others, and whatever is no directory.
fn refuse_files(out: &Path) -> Result<(), Failure> {
    let mut entries = match fs::read_dir(out) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(refused(out, &error)),
    };
    match entries.find(|entry| !entry.as_ref().is_ok_and(|entry| entry.file_name() == PARTIAL)) {
        None => Ok(()),
        Some(_) => Err(refused(out, "it is not empty, and nothing is overwritten: name another directory")),
    }
}

fn refused(out: &Path, reason: impl Display) -> Failure {
    Failure::new(ErrorCode::Usage, format!("--out {}: {reason}", out.display()))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::new(ErrorCode::StorageFailed, format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn files_appear_together_or_not_at_all() {
        let place = tempfile::tempdir().unwrap();
        let out = place.path().join("a/b");
        let directory = OutDirectory::create(&out).unwrap();
        directory.put("config", b"1").unwrap();
        assert_eq!(names(&out), [PARTIAL]);
        drop(directory);
        assert!(!out.exists());

        let directory = OutDirectory::create(&out).unwrap();
        directory.put("config", b"1").unwrap();
        directory.put("weights", b"2").unwrap();
        assert!(OutDirectory::create(&out).unwrap_err().message.contains("another command"));
        assert_eq!(directory.finish("config").unwrap(), out);
        assert_eq!(names(&out), ["config", "weights"]);
        let refused = OutDirectory::create(&out).unwrap_err();
        assert!(refused.code == ErrorCode::Usage && refused.message.contains("not empty"), "{refused}");
        assert_eq!(names(&out), ["config", "weights"]);
    }

    #[test]
    fn what_a_dead_process_left_is_replaced_and_an_empty_directory_stays() {
        let out = tempfile::tempdir().unwrap();
        fs::create_dir(out.path().join(PARTIAL)).unwrap();
        fs::write(out.path().join(PARTIAL).join("half"), "x").unwrap();
        drop(OutDirectory::create(out.path()).unwrap());
        assert_eq!(names(out.path()), [""; 0]);
        fs::write(out.path().join("file"), "x").unwrap();
        assert_eq!(OutDirectory::create(&out.path().join("file")).unwrap_err().code, ErrorCode::Usage);
    }
}
