//! Downloads a file into the cache: complete, verified, and only once, even if several processes need it.

use crate::cache::{RepositoryCache, sync_directory};
use crate::client::{Client, RemoteFile};
use crate::fault::Fault;
use crate::progress::Meter;
use reqwest::header::CONTENT_RANGE;
use reqwest::{StatusCode, Url};
use sha2::{Digest, Sha256};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// Number of bytes between progress updates.
const CHUNK: usize = 1 << 20;
/// Interval for checking the progress of another process.
const LOOK: Duration = Duration::from_millis(200);

/// A file to download.
pub(crate) struct PendingFile<'a> {
    pub(crate) url: Url,
    pub(crate) described: &'a RemoteFile,
    pub(crate) cache: &'a RepositoryCache,
    pub(crate) meter: &'a Meter,
    /// How long the transfer may stall.
    pub(crate) silence: Duration,
}

impl PendingFile<'_> {
    /// Downloads the file if it is not in the cache. `again` handles a fault: it waits for the next attempt, or returns
    /// the fault.
    pub(crate) fn fetch(
        &self,
        client: &Client,
        mut again: impl FnMut(Fault) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let RemoteFile { etag, size } = self.described;
        let (blob, part) = (self.cache.blob(etag), self.cache.part(etag));
        let Some(directory) = blob.parent() else { return Ok(()) };
        fs::create_dir_all(directory).map_err(|e| Fault::disk(directory, &e))?;
        let _lock = self.lock(&blob, &part)?;
        let is_there = || length(&blob) == Some(*size);
        let mut restarted = false;
        while !is_there() {
            let resumed = length(&part).is_some_and(|length| length > 0);
            if let Err(fault) = self.receive(client, &part) {
                again(fault)?;
                continue;
            }
            let publish = || {
                fs::rename(&part, &blob)?;
                sync_directory(directory)
            };
            match self.verify(&part).and_then(|()| publish().map_err(|e| Fault::disk(&blob, &e))) {
                Ok(()) => break,
                Err(damage @ Fault::Damaged(_)) => {
                    self.discard(&part)?;
                    // The damage may come from an earlier attempt, so start once more from the beginning.
                    if !resumed || std::mem::replace(&mut restarted, true) {
                        return Err(damage);
                    }
                    self.meter.waits(format!("{}; it is downloaded anew", damage.reason()));
                }
                // Without locks, another process may have finished first.
                Err(_) if is_there() => break,
                Err(fault) => return Err(fault),
            }
        }
        Ok(())
    }

    /// Waits while another process downloads the same file, as long as it makes progress.
    fn lock(&self, blob: &Path, part: &Path) -> Result<File, Fault> {
        let path = self.cache.lock(&self.described.etag);
        let open = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            File::options().create(true).truncate(false).write(true).open(&path)
        };
        let lock = open().map_err(|e| Fault::disk(&path, &e))?;
        let (mut seen, mut moved) = (None, Instant::now());
        loop {
            match lock.try_lock() {
                // Some network file systems do not support locks. Several processes then write the same bytes to the
                // same file.
                Ok(()) | Err(TryLockError::Error(_)) => return Ok(lock),
                Err(TryLockError::WouldBlock) => {}
            }
            let there = length(blob).or_else(|| length(part)).unwrap_or_default();
            match seen {
                None => self.meter.waits("another process is downloading it".into()),
                Some(seen) if seen == there => {}
                Some(seen) => {
                    self.meter.moved(seen, there);
                    moved = Instant::now();
                }
            }
            seen = Some(there);
            // When all bytes have arrived, the other process is verifying them.
            if there < self.described.size && moved.elapsed() > self.silence {
                let seconds = self.silence.as_secs_f64();
                let path = path.display();
                let reason = format!("another process holds {path}, and nothing arrived for {seconds} s");
                return Err(Fault::Cut { reason, moved: false });
            }
            thread::sleep(LOOK);
        }
    }

    /// Appends to `part` until it is complete.
    fn receive(&self, client: &Client, part: &Path) -> Result<(), Fault> {
        let disk = |e: io::Error| Fault::disk(part, &e);
        let size = self.described.size;
        let mut file = File::options().create(true).truncate(false).read(true).write(true).open(part).map_err(disk)?;
        let mut there = file.metadata().map_err(disk)?.len();
        if there > size {
            drop(file);
            self.discard(part)?;
            return self.receive(client, part);
        }
        if there < size {
            let answer = match client.get(&self.url, there) {
                Ok(answer) if there == 0 || continues(&answer, there) => answer,
                // The response contains the whole file.
                Ok(answer) if answer.status() == StatusCode::OK => {
                    file.set_len(0).map_err(disk)?;
                    self.meter.moved(there, 0);
                    there = 0;
                    answer
                }
                Ok(_) | Err(Fault::Refused { status: 416, .. }) => {
                    self.discard(part)?;
                    return Err(Fault::Cut { reason: "the hub cannot go on where the copy ends".into(), moved: false });
                }
                Err(fault) => return Err(fault),
            };
            file.seek(SeekFrom::Start(there)).map_err(disk)?;
            // Read one more byte to detect a file that is longer than announced.
            let mut body = answer.take(size - there + 1);
            let (began, mut buffer) = (there, vec![0; CHUNK]);
            loop {
                let read = body.read(&mut buffer).map_err(|e| client.cut(&e, there > began))?;
                let Some(bytes) = buffer.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
                file.write_all(bytes).map_err(disk)?;
                self.meter.moved(there, there + read as u64);
                there += read as u64;
            }
            if there < size {
                let reason = format!("{there} bytes arrived instead of {size}");
                return Err(Fault::Cut { reason, moved: there > began });
            }
        }
        file.sync_all().map_err(disk)
    }

    /// Checks the length, and the SHA-256 if the hub provides it: the version of a large file is its hash.
    fn verify(&self, part: &Path) -> Result<(), Fault> {
        let RemoteFile { etag, size } = self.described;
        let unreadable = |e: io::Error| Fault::disk(part, &e);
        let mut file = File::open(part).map_err(unreadable)?;
        let there = file.metadata().map_err(unreadable)?.len();
        if there != *size {
            return Err(Fault::Damaged(format!("more than the {size} bytes arrived that were announced")));
        }
        if etag.len() != 64 || !etag.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Ok(());
        }
        let mut digest = Sha256::new();
        io::copy(&mut file, &mut digest).map_err(unreadable)?;
        let digest = hex::encode(digest.finalize());
        if digest.eq_ignore_ascii_case(etag) {
            return Ok(());
        }
        Err(Fault::Damaged(format!("its SHA-256 is {digest} instead of {etag}")))
    }

    /// Deletes a damaged file, so that the next run does not find it.
    fn discard(&self, part: &Path) -> Result<(), Fault> {
        self.meter.moved(length(part).unwrap_or_default(), 0);
        fs::remove_file(part).map_err(|e| Fault::disk(part, &e))
    }
}

/// Whether the response continues at byte `from`.
fn continues(answer: &reqwest::blocking::Response, from: u64) -> bool {
    let range = answer.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
    answer.status() == StatusCode::PARTIAL_CONTENT
        && range.is_some_and(|range| range.trim_start_matches("bytes ").starts_with(&format!("{from}-")))
}

/// The length of a file; `None` if it does not exist.
pub(crate) fn length(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.len())
}
