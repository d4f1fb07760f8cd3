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

pub use site::Site;

/// What a program needs to start a coordinator, to follow it and to stop it.
pub mod server {
    pub use crate::control::final_stop::FinalStop;
    pub use crate::control::finish::RunOutcome;
    pub use crate::messages::progress::{Progress, RunEvent, RunPhase};
    pub use crate::outputs::directory::is_taken;
    pub use crate::outputs::metrics::StepMetrics;
    pub use crate::plan::binary::Binary;
    pub use crate::plan::blueprint::spec;
    pub use crate::plan::inputs::{Decode, ModelInfo, RunData};
    pub use crate::plan::measurements::Watch;
    pub use crate::port::incoming::Listener;
    pub use crate::port::limits::Limits;
    pub use crate::port::listen::{COORDINATOR_URL, reachable};
    pub use crate::port::rate::Rate;
    pub use crate::run::{Coordinator, Planned, StartOptions, Started, Stopper};
    pub use crate::services::farewell::Farewell;
}
