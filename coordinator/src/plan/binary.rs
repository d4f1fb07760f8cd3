//! Identifies the coordinator's binary, for the records.

use sha2::{Digest, Sha256};
use std::{env, fs::File, io};

/// The running binary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Binary {
    /// Version and source revision. Only workers of the same build are admitted.
    pub build: String,
    /// SHA-256 (hex) of its file.
    pub sha256: String,
}

impl Binary {
    /// The binary of this process, which was built from `build`.
    ///
    /// # Errors
    /// When its file cannot be read.
    pub fn running(build: &str) -> io::Result<Self> {
        let mut hasher = Sha256::new();
        io::copy(&mut File::open(env::current_exe()?)?, &mut hasher)?;
        Ok(Self { build: build.to_owned(), sha256: hex::encode(hasher.finalize()) })
    }
}
