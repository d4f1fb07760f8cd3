//! Runs async work from blocking code.

use ballast_common::{ErrorCode, Failure};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// How long to wait for blocking threads at the end of the process.
const LEFT_BEHIND: Duration = Duration::from_secs(1);

pub(crate) fn start(threads: usize) -> Result<Runtime, Failure> {
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    runtime.map_err(|e| Failure::new(ErrorCode::Internal, format!("the async runtime cannot start: {e}")))
}

/// Runs a future to completion. Threads that are blocked by a store without response are not waited for.
///
/// # Errors
/// `Internal` when the async runtime cannot start.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = start(2)?;
    let done = runtime.block_on(work);
    runtime.shutdown_timeout(LEFT_BEHIND);
    Ok(done)
}
