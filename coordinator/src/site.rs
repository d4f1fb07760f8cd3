//! Access to the machine that the coordinator runs on.

use ballast_common::Blocking;
use ballast_storage::disk::{Disk, RealDisk};
use std::{
    fmt,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// Disk, threads and clock of a coordinator. Simulations replace them.
#[derive(Clone)]
pub struct Site {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) blocking: Blocking,
    clock: Clock,
}

/// Milliseconds since 1970.
type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

impl Default for Site {
    /// This machine.
    fn default() -> Self {
        let clock = || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH);
            since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
        };
        Self { disk: Arc::new(RealDisk), blocking: Blocking::Threads, clock: Arc::new(clock) }
    }
}

impl Site {
    /// A simulated machine: its disk, the way to run blocking work, and its clock in milliseconds since 1970.
    #[cfg(feature = "simulation")]
    #[must_use]
    pub fn simulated(
        disk: ballast_storage::disk::simulated::SimulatedDisk,
        blocking: Blocking,
        clock: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        Self { disk: Arc::new(disk), blocking, clock: Arc::new(clock) }
    }

    /// Milliseconds since 1970. Only used in records, never for decisions.
    pub(crate) fn now_ms(&self) -> u64 {
        (self.clock)()
    }
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Site").field("disk", &self.disk).field("blocking", &self.blocking).finish_non_exhaustive()
    }
}
