//! Progress of the compute thread, for heartbeats.

use ballast_proto::v1::{Heartbeat, Phase};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

/// A counter and a phase. The compute thread writes them, heartbeats report them.
///
/// The counter increases with every computed layer and every reduced frame. When it does not change for too long, the coordinator treats
/// the worker as hung. Clones share one counter.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    count: AtomicU64,
    phase: AtomicI32,
}

impl Progress {
    /// A counter at 0, in no phase.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records progress.
    pub fn tick(&self) {
        self.0.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the compute thread begins another phase. This counts as progress.
    pub fn set_phase(&self, phase: Phase) {
        self.0.phase.store(phase as i32, Ordering::Relaxed);
        self.tick();
    }

    /// Counter and phase as a heartbeat.
    #[must_use]
    pub fn heartbeat(&self) -> Heartbeat {
        Heartbeat { progress: self.0.count.load(Ordering::Relaxed), phase: self.0.phase.load(Ordering::Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_one_counter() {
        let progress = Progress::new();
        let other = progress.clone();
        std::thread::spawn(move || {
            other.set_phase(Phase::Compute);
            other.tick();
        })
        .join()
        .unwrap();
        let heartbeat = progress.heartbeat();
        assert_eq!((heartbeat.progress, heartbeat.phase()), (2, Phase::Compute));
    }
}
