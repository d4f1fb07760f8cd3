//! What the other parts tell each other: commands to the event loop, and the view, events and progress that it publishes.

pub(crate) mod command;
pub(crate) mod event_loop;
pub(crate) mod progress;
pub(crate) mod view;
