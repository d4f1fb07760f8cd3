//! The interface of durable stores, which a local directory and an object store can both implement.

use ballast_common::{Coded, ErrorCode, Failure};
use bytes::Bytes;
use std::path::PathBuf;

/// A store of named objects. Names are `/`-separated paths of plain segments (see [`check_name`]).
///
/// Every call is atomic and durable when it returns: a reader sees a whole object or none, also after a crash. Calls
/// block on disk or network, so make them from blocking threads, never from async tasks.
pub trait Store: Send + Sync + 'static {
    /// The store's directory or URL, for messages.
    fn place(&self) -> String;

    /// Writes an object and replaces an existing one.
    ///
    /// # Errors
    /// [`StoreError`] when the name is not allowed or the store fails; then the old object, if any, is intact.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError>;

    /// Creates an object, which must not exist.
    ///
    /// # Errors
    /// [`StoreError::Exists`] when it does; of several concurrent calls exactly one succeeds.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError>;

    /// Reads an object.
    ///
    /// # Errors
    /// [`StoreError::NotFound`] when there is none.
    fn get(&self, name: &str) -> Result<Bytes, StoreError>;

    /// Sorted names of all objects below `prefix`, or of all objects when `prefix` is empty.
    ///
    /// # Errors
    /// [`StoreError`] when the store fails.
    fn list(&self, prefix: &str) -> Result<Vec<String>, StoreError>;

    /// Deletes an object. Deleting a missing object succeeds.
    ///
    /// # Errors
    /// [`StoreError`] when the name is not allowed or the store fails.
    fn delete(&self, name: &str) -> Result<(), StoreError>;
}

/// Path or URL of an object or directory, for messages.
#[must_use]
pub fn locate(store: &dyn Store, name: &str) -> PathBuf {
    [store.place().as_str(), name].iter().collect()
}

/// Errors of a store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The name is not an allowed relative path.
    #[error("{0:?} is not an allowed object name")]
    Name(String),
    /// The object exists already.
    #[error("{0} exists already")]
    Exists(String),
    /// There is no such object.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The disk failed.
    #[error("cannot {action} {name}: {source}")]
    Io {
        /// The attempted operation.
        action: &'static str,
        /// The object.
        name: String,
        /// The cause.
        source: std::io::Error,
    },
    /// The store could not be reached: the object may exist or not.
    #[error("cannot {action} {name}: {source}")]
    Unavailable {
        /// The attempted operation.
        action: &'static str,
        /// The object.
        name: String,
        /// The cause.
        source: std::io::Error,
    },
}

impl Coded for StoreError {
    fn code(&self) -> ErrorCode {
        ErrorCode::StorageFailed
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// Accepts relative paths whose segments consist of letters, digits, `-`, `_` and `.` and do not start with a dot: they
/// cannot leave the store or clash with its temporary files.
///
/// # Errors
/// [`StoreError::Name`] for everything else.
pub(super) fn check_name(name: &str) -> Result<(), StoreError> {
    let plain = |segment: &str| {
        !segment.is_empty()
            && segment.len() <= 255
            && !segment.starts_with('.')
            && segment.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
    };
    if name.split('/').all(plain) { Ok(()) } else { Err(StoreError::Name(name.to_owned())) }
}
