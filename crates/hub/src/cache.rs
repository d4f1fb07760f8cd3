//! The local cache, in the layout of `huggingface_hub`, which all its tools share:
//!
//! ```text
//! models--owner--name/
//!     blobs/<etag>                  file contents, named by the hub's version identifier
//!     blobs/<etag>.incomplete       an incomplete download
//!     snapshots/<commit>/<file>     links to blobs
//!     refs/<branch or tag>          its commit
//! .locks/models--owner--name/<etag>.lock
//! ```

use crate::Error;
use crate::fault::Fault;
use crate::progress::Size;
use crate::repository::{Repository, is_commit};
use nix::sys::statvfs::statvfs;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The cache directory of one repository.
#[derive(Clone, Debug)]
pub(crate) struct RepositoryCache {
    directory: PathBuf,
    locks: PathBuf,
}

impl RepositoryCache {
    pub(crate) fn new(cache: &Path, repository: &Repository) -> Self {
        let folder = format!("{}--{}", repository.collection(), repository.name.replace('/', "--"));
        Self { directory: cache.join(&folder), locks: cache.join(".locks").join(folder) }
    }

    pub(crate) fn snapshot(&self, commit: &str) -> PathBuf {
        self.directory.join("snapshots").join(commit)
    }

    pub(crate) fn blob(&self, etag: &str) -> PathBuf {
        self.directory.join("blobs").join(etag)
    }

    pub(crate) fn part(&self, etag: &str) -> PathBuf {
        self.directory.join("blobs").join(format!("{etag}.incomplete"))
    }

    /// Fails if there is not enough disk space, before a download starts.
    #[allow(clippy::useless_conversion, reason = "the types are not the same on all systems")]
    pub(crate) fn check_room(&self, bytes: u64) -> Result<(), Fault> {
        let blobs = self.directory.join("blobs");
        fs::create_dir_all(&blobs).map_err(|e| Fault::disk(&blobs, &e))?;
        // Some network file systems do not report their size.
        let Some(disk) = statvfs(&blobs).ok().filter(|disk| disk.blocks() > 0) else { return Ok(()) };
        let free = u64::from(disk.blocks_available()).saturating_mul(u64::from(disk.fragment_size()));
        if bytes <= free {
            return Ok(());
        }
        Err(Fault::Disk(format!("{}: {} are to come, and {} are free", blobs.display(), Size(bytes), Size(free))))
    }

    /// The lock file for downloading a blob.
    pub(crate) fn lock(&self, etag: &str) -> PathBuf {
        self.locks.join(format!("{etag}.lock"))
    }

    /// The last known commit of a revision; the revision itself if it is a commit.
    pub(crate) fn commit(&self, revision: &str) -> Result<Option<String>, Error> {
        let note = self.directory.join("refs").join(revision);
        let noted = read_text(&note, 1 << 20).map_err(|e| Error::NotFound(format!("{}: {e}", note.display())))?;
        let commit = noted.map_or_else(|| revision.to_owned(), |text| text.trim().to_owned());
        Ok(is_commit(&commit).then_some(commit))
    }

    /// Records the commit of a revision for later runs without a network.
    pub(crate) fn remember(&self, revision: &str, commit: &str) -> io::Result<()> {
        let note = self.directory.join("refs").join(revision);
        if is_commit(revision) || fs::read_to_string(&note).is_ok_and(|noted| noted == commit) {
            return Ok(());
        }
        replace_file(&note, |path| {
            let mut file = File::create(path)?;
            file.write_all(commit.as_bytes())?;
            file.sync_all()
        })
    }

    /// Adds a blob to a snapshot under a file name.
    pub(crate) fn link(&self, commit: &str, file: &str, etag: &str) -> io::Result<()> {
        let pointer = self.snapshot(commit).join(file);
        // Relative, so that the cache can be moved: up from the file's directories, the commit, and `snapshots`.
        let up = "../".repeat(2 + file.matches('/').count());
        replace_file(&pointer, |path| {
            let linked = std::os::unix::fs::symlink(format!("{up}blobs/{etag}"), path);
            // Some network file systems do not support links.
            linked
                .or_else(|_| fs::hard_link(self.blob(etag), path))
                .or_else(|_| fs::copy(self.blob(etag), path).map(drop))
        })
    }

    /// The files in a snapshot.
    pub(crate) fn files(&self, commit: &str) -> io::Result<BTreeSet<String>> {
        let root = self.snapshot(commit);
        let mut found = BTreeSet::new();
        let mut directories = vec![root.clone()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let path = entry.path();
                if entry.file_type()?.is_dir() {
                    directories.push(path);
                } else if let Some(name) =
                    path.strip_prefix(&root).ok().and_then(Path::to_str).filter(|_| path.is_file())
                {
                    found.insert(name.to_owned());
                }
            }
        }
        Ok(found)
    }
}

/// Reads a text file of at most `limit` bytes; `None` when it does not exist.
pub(crate) fn read_text(path: &Path, limit: u64) -> io::Result<Option<String>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(file) if file.len() > limit => Err(io::Error::other(format!("it is larger than {} MiB", limit >> 20))),
        _ => fs::read_to_string(path).map(Some),
    }
}

/// Creates or replaces a file atomically. Several threads and processes may do so at the same time.
fn replace_file(path: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let Some(directory) = path.parent() else { return Err(io::ErrorKind::InvalidFilename.into()) };
    fs::create_dir_all(directory)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let temporary = directory.join(format!(".{name}.{}.{number}", std::process::id()));
    let _ = fs::remove_file(&temporary);
    write(&temporary)?;
    fs::rename(&temporary, path).inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_directory(directory)
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
