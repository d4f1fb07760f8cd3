//! Opens the store that `checkpoint.store` names.

use super::{local::LocalStore, store::Store};
use ballast_common::Failure;
use std::{path::Path, sync::Arc};

/// Time limit of one operation on a remote store, retries included: long enough to upload a large adapter over a slow
/// connection or to wait for a service that restarts, short enough that a run does not hang on a dead one.
#[cfg(feature = "remote-stores")]
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(180);

/// Opens the store at `url`: a bucket, or a directory for `file://`.
///
/// # Errors
/// `StorageFailed` when it cannot be opened; `RunFileBadValue` when this binary was built without support for it.
pub fn open_store(url: &str) -> Result<Arc<dyn Store>, Failure> {
    match url.strip_prefix("file://") {
        Some(path) => Ok(Arc::new(LocalStore::open(Path::new(path))?)),
        None => open_remote(url),
    }
}

#[cfg(feature = "remote-stores")]
fn open_remote(url: &str) -> Result<Arc<dyn Store>, Failure> {
    Ok(Arc::new(super::remote::RemoteStore::open(url, std::env::vars(), DEADLINE)?))
}

#[cfg(not(feature = "remote-stores"))]
fn open_remote(url: &str) -> Result<Arc<dyn Store>, Failure> {
    let message = format!(
        "checkpoint.store = {url:?}: this ballast was built without remote stores; build it with the cargo feature \
         `remote-stores`, or name a directory (file:///path)"
    );
    Err(Failure::new(ballast_common::ErrorCode::RunFileBadValue, message))
}
