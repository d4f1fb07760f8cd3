//! What is known before a worker joins: the inputs of a run, its steps, and the settings that workers receive.

pub(crate) mod binary;
pub(crate) mod blueprint;
pub(crate) mod inputs;
pub(crate) mod measurements;
mod objectives;
mod planning;
pub(crate) mod steps;
pub(crate) mod wire;
