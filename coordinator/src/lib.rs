//! The coordinator: it decides which workers take part and which step is next, and records the run.
//!
//! Each of these modules imports only from those after it: `tasks`, `run`, `services`, `control`, `outputs`, `plan`,
//! `port`, `messages`.
#![forbid(unsafe_code)]

mod control;
pub mod evaluation;
pub mod membership;
mod messages;
pub mod offline_status;
mod outputs;
mod plan;
mod port;
pub mod report;
mod run;
pub mod security;
pub mod selection;
mod services;
mod site;
pub mod tasks;

pub use control::final_stop::FinalStop;
pub use control::finish::RunOutcome;
pub use messages::progress::{Progress, RunEvent, RunPhase};
pub use outputs::directory::is_taken;
pub use outputs::metrics::StepMetrics;
pub use plan::binary::Binary;
pub use plan::blueprint::spec;
pub use plan::inputs::{Decode, ModelInfo, RunData};
pub use plan::measurements::Watch;
pub use port::incoming::Listener;
pub use port::limits::Limits;
pub use port::listen::{COORDINATOR_URL, reachable};
pub use port::rate::Rate;
pub use run::{Coordinator, Planned, StartOptions, Started, Stopper};
pub use services::farewell::Farewell;
pub use site::Site;
