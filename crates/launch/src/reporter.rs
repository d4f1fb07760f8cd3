//! How the caller hears of progress. The libraries report, and the caller decides what to draw.

use ballast_coordinator::RunEvent;
use ballast_data::PreparedSet;
use ballast_hub::Transfer;
use std::time::Duration;

/// What the calling program gives to work that starts workers or writes reports.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Version and source revision. A coordinator only admits workers of the same build, and reports name it. It is not
    /// compiled in here, so that a commit recompiles only the binary.
    pub build: &'static str,
    /// Hears of progress.
    pub reporter: &'a dyn Reporter,
}

/// Hears what happens while work is done. Results and errors are returned, not reported.
pub trait Reporter: Sync {
    /// A remark for people, which programs do not need.
    fn note(&self, text: &str);

    /// Something is probably not as the user wants it, but the work continues.
    fn warn(&self, text: &str);

    /// Something that programs may want to read has happened.
    fn event(&self, event: Event<'_>);

    /// Work of unknown length begins. It ends when the result is dropped.
    fn begin(&self, what: &str) -> Box<dyn Activity>;

    /// Work on `total` items begins, which `what` names in the plural. It ends when the result is dropped.
    fn count(&self, what: &'static str, total: usize) -> Box<dyn Counter>;
}

/// See [`Reporter::event`].
#[derive(Clone, Copy)]
pub enum Event<'a> {
    /// The data of a run is ready.
    Prepared(&'a PreparedSet),
    /// News of the workers that compute tasks.
    Workers(&'a RunEvent),
    /// The run is over, and its coordinator waits for workers that do not know it yet.
    Farewell {
        /// How many may still come.
        workers: usize,
        /// How long it waits at most.
        patience: Duration,
    },
}

/// Work of unknown length.
pub trait Activity: Sync {
    /// Says what is being done at the moment.
    fn describe(&self, what: &str);

    /// Where the downloads of this work report their progress.
    fn downloads(&self) -> Downloads;
}

/// Hears of the progress of downloads, on their own threads.
pub struct Downloads {
    /// The shortest time between two calls.
    pub every: Duration,
    /// Is called with the progress.
    pub watch: Box<dyn Fn(&Transfer) + Send + Sync>,
}

/// Work on a known number of items.
pub trait Counter: Send + Sync {
    /// Some more items are done, which took this many tokens; 0 if no model computed them.
    fn done(&self, items: usize, tokens: u64);
}
