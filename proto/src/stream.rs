//! Methods of streams.

use crate::v1::Stream;

impl Stream {
    /// All streams, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Task, Self::Replay, Self::Avoid];

    /// Its name in files and messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Task => "task",
            Self::Replay => "replay",
            Self::Avoid => "avoid",
        }
    }
}
