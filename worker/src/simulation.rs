//! Sessions for simulations: without threads, over a simulated network, and with an engine of the caller's.

pub use crate::session::simulation::{AddressCheck, WorkerEndpoint, work};
