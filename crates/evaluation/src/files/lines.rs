//! Files of JSON lines that are only appended to. What was saved outlives a crash.

use ballast_common::{ErrorCode, Failure, json};
use serde::Serialize;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// An open file.
#[derive(Debug)]
pub(crate) struct Lines {
    path: PathBuf,
    file: File,
    /// The length without an incomplete last line.
    whole: u64,
}

impl Lines {
    /// Opens or creates the file `name` and its directory. Also returns the complete lines; after a crash, the last line may be
    /// incomplete.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub(crate) fn open(directory: &Path, name: &str) -> Result<(Self, Vec<String>), Failure> {
        let path = directory.join(name);
        let failed = |error: io::Error| storage(&path, &error);
        fs::create_dir_all(directory).map_err(|error| storage(directory, &error))?;
        let text = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(failed(error)),
        };
        let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines = String::from_utf8_lossy(&text[..whole]).lines().map(str::to_owned).collect();
        let file = OpenOptions::new().create(true).append(true).open(&path).map_err(failed)?;
        Ok((Self { path, file, whole: whole as u64 }, lines))
    }

    /// The error for a line that cannot be read.
    pub(crate) fn damaged(&self, error: &serde_json::Error) -> Failure {
        Failure::new(ErrorCode::ReportUnreadable, format!("{}: {error}", self.path.display()))
    }

    /// Saves records durably.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub(crate) fn add(&mut self, records: &[impl Serialize]) -> Result<(), Failure> {
        let lines: String = records.iter().map(|record| json::line(record) + "\n").collect();
        let mut write = || {
            self.file.set_len(self.whole)?;
            self.file.write_all(lines.as_bytes())?;
            self.file.sync_data()
        };
        write().map_err(|error| storage(&self.path, &error))?;
        self.whole += lines.len() as u64;
        Ok(())
    }
}

fn storage(path: &Path, error: &io::Error) -> Failure {
    Failure::new(ErrorCode::StorageFailed, format!("{}: {error}", path.display()))
}
