//! How blocking work is run: on threads, or at once in a simulation.

use crate::{ErrorCode, Failure};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Runs blocking work outside of the async runtime's tasks.
#[derive(Clone, Default)]
pub enum Blocking {
    /// On the runtime's threads for blocking work.
    #[default]
    Threads,
    /// In a simulation, which has no threads and its own clock: on the spot, after the simulated duration that this
    /// function returns.
    Simulated(Arc<dyn Fn() -> Duration + Send + Sync>),
}

impl Blocking {
    /// Runs `work` and returns its result.
    ///
    /// # Errors
    /// `Internal` when `work` panics, or the runtime shuts down first.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
        match self {
            Self::Threads => {
                let done = tokio::task::spawn_blocking(work).await;
                done.map_err(|e| Failure::new(ErrorCode::Internal, e.to_string()))
            }
            Self::Simulated(duration) => {
                tokio::time::sleep(duration()).await;
                Ok(work())
            }
        }
    }
}

impl fmt::Debug for Blocking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Threads => "Threads",
            Self::Simulated(_) => "Simulated",
        })
    }
}
