//! The gRPC services of a run. They turn calls into commands for the event loop, and stream data and states.
//! [`serve`] runs them on one port.

mod admin;
mod evaluate;
pub(crate) mod farewell;
mod relay;
pub(crate) mod serve;
mod session;
mod shards;
mod transfer;
