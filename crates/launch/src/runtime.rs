//! Runs async work from blocking code.

use ballast_common::{ErrorCode, Failure};
use std::time::Duration;

/// How long to wait for blocking threads at the end of the process.
const LEFT_BEHIND: Duration = Duration::from_secs(1);

/// Runs a future to completion. Threads that are blocked by a store without response are not waited for.
///
/// # Errors
/// `Internal` when the async runtime cannot start.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime =
        runtime.map_err(|e| Failure::new(ErrorCode::Internal, format!("the async runtime cannot start: {e}")))?;
    let done = runtime.block_on(work);
    runtime.shutdown_timeout(LEFT_BEHIND);
    Ok(done)
}
