//! Measures how long training pauses after a worker is killed or hangs. [`Watch`] causes failures at random times and
//! replaces the workers; [`Sample`] summarizes the durations.

mod sample;
mod watch;

pub use sample::Sample;
pub use watch::{LEASE, Measured, Watch};
