//! Memory-mapped files. This is the only module of the crate with unsafe code.
#![allow(unsafe_code)]

use crate::hash::Content;
use crate::{Error, files};
use bytes::Bytes;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// A memory-mapped file, read through the page cache without copying.
#[derive(Debug)]
pub(crate) struct MappedFile {
    path: PathBuf,
    file: File,
    /// The last modification time at which the content was known to be unchanged.
    written: Option<SystemTime>,
    map: Map,
}

/// The mapping, shared by the file and all its parts.
#[derive(Clone, Debug)]
struct Map(Arc<memmap2::Mmap>);

impl AsRef<[u8]> for Map {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A byte range of a file. When the last copy is dropped, the process releases its pages, so that a model that was
/// copied to a device or converted is not in memory twice.
struct Part {
    map: Map,
    range: Range<usize>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.map.as_ref()[self.range.clone()]
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let advice = memmap2::UncheckedAdvice::DontNeed;
        // SAFETY: the mapping is a file that is never written to, so pages that are read again later have the same
        // content.
        let _ = unsafe { self.map.0.unchecked_advise_range(advice, self.range.start, self.range.len()) };
    }
}

impl MappedFile {
    /// Maps a whole file for reading.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(|e| Error::NotFound(format!("{}: {e}", path.display())))?;
        let metadata = file.metadata().ok().filter(std::fs::Metadata::is_file);
        let metadata = metadata.ok_or_else(|| Error::NotFound(format!("{}: not a regular file", path.display())))?;
        // SAFETY: the mapping is read-only and private to this process, and nothing in Ballast writes to a model's
        // files. If another process truncates the file, this process ends with SIGBUS. No memory mapping can prevent
        // that, and the documentation tells users not to change a base model during a run.
        let map = unsafe { memmap2::Mmap::map(&file) }
            .map_err(|e| Error::malformed(path, format!("cannot be mapped: {e}")))?;
        files::refuse_pointer(path, &map)?;
        Ok(Self { path: path.to_owned(), file, written: metadata.modified().ok(), map: Map(Arc::new(map)) })
    }

    /// Whether the file still has its original `content`. It is only read if it has been modified since. Replacing it
    /// by another file of the same name has no effect.
    pub(crate) fn still_holds(&mut self, content: &Content) -> bool {
        let Ok(metadata) = self.file.metadata() else { return false };
        let written = metadata.modified().ok();
        if written == self.written {
            return true;
        }
        // Reading beyond the end of the file would end the process.
        let same = metadata.len() == self.bytes().len() as u64 && Content::of(self.bytes()) == *content;
        if same {
            self.written = written;
        }
        same
    }

    /// Path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Name of the file.
    pub(crate) fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// The whole content.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.map.as_ref()
    }

    /// A byte range, which stays mapped as long as it is used; `None` if it exceeds the file.
    pub(crate) fn part(&self, range: Range<usize>) -> Option<Bytes> {
        let there = range.start <= range.end && range.end <= self.bytes().len();
        there.then(|| Bytes::from_owner(Part { map: self.map.clone(), range }))
    }

    /// Whether a part of the file is in use.
    pub(crate) fn has_parts(&self) -> bool {
        Arc::strong_count(&self.map.0) > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Number of bytes of a mapped file in this process's memory, from /proc/self/smaps.
    fn resident(path: &Path) -> usize {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let lines = maps.lines().skip_while(|line| !line.ends_with(path.to_str().unwrap()));
        let size = lines.skip(1).find_map(|line| line.strip_prefix("Rss:")).unwrap();
        size.trim().strip_suffix(" kB").unwrap().parse::<usize>().unwrap() * 1024
    }

    #[test]
    fn pages_go_with_whoever_read_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().join("weights");
        std::fs::write(&path, vec![1; 4 << 20]).unwrap();
        let file = MappedFile::open(&path).unwrap();
        let sum = |bytes: &[u8]| bytes.iter().map(|&byte| usize::from(byte)).sum::<usize>();
        let halves = [0..2 << 20, 2 << 20..4 << 20].map(|range| file.part(range).unwrap());
        assert_eq!(halves.each_ref().map(|half| sum(half)), [2 << 20; 2]);
        assert_eq!(resident(&path), 4 << 20);
        let [first, second] = halves;
        drop(first);
        assert!(resident(&path) <= 2 << 20, "{} bytes", resident(&path));
        assert_eq!((sum(&second), sum(file.bytes())), (2 << 20, 4 << 20), "all of it can still be read");
    }
}
