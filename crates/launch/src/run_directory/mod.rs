//! Reads what a run has left in its directory.

mod adapter;
mod trained_with;
pub(crate) mod unstarted;

pub(crate) use adapter::adapter_directory;
pub use adapter::{adapter_with_warning, was_continued};
pub use trained_with::TrainedWith;
