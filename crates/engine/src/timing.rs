//! Measures how the time of a step is spent.

use std::time::{Duration, Instant};

/// Time of a step, by activity.
#[derive(Default)]
pub(crate) struct Clock {
    pub(crate) computing: Duration,
    /// The part of `computing` spent on this rank's own micro-batches.
    pub(crate) own: Duration,
    pub(crate) reducing: Duration,
}

impl Clock {
    pub(crate) fn compute<T>(&mut self, work: impl FnOnce() -> T) -> T {
        timed(&mut self.computing, work)
    }

    pub(crate) fn reduce<T>(&mut self, work: impl FnOnce() -> T) -> T {
        timed(&mut self.reducing, work)
    }
}

fn timed<T>(total: &mut Duration, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    *total += start.elapsed();
    result
}
