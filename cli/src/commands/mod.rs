//! The commands, each in its own module.

mod adapter;
#[path = "../../../crates/launch/src/admin.rs"]
mod admin;
mod audit;
#[path = "../../../crates/launch/src/certificates.rs"]
mod certs;
#[path = "../../../crates/evaluation/src/compare/mod.rs"]
mod compare;
mod config;
mod coordinator;
#[path = "../../../crates/evaluation/src/public_sets/download.rs"]
mod data;
mod doctor;
mod estimate;
mod evaluate;
mod explain;
#[path = "../../../crates/evaluation/src/inspect/mod.rs"]
mod inspect;
mod offline_status;
mod prepare;
#[path = "../../../crates/evaluation/src/rank/mod.rs"]
mod rank;
mod status;
mod stop;
mod train;
mod worker;

use crate::args::Command;
use crate::screen::Screen;

/// Runs a command and returns the exit code.
pub(crate) fn run(command: Command, screen: &Screen) -> anyhow::Result<u8> {
    match command {
        Command::Train(args) => train::run(&args, screen),
        Command::Coordinator(args) => coordinator::run(&args, screen),
        Command::Worker(args) => worker::run(args, screen),
        Command::Status(args) => status::run(&args),
        Command::Stop(args) => stop::run(&args, screen),
        Command::Certs(args) => certs::run(&args),
        Command::Prepare(args) => prepare::run(&args, screen),
        Command::Estimate(args) => estimate::run(&args, screen),
        Command::Config(command) => config::run(&command),
        Command::Doctor(args) => doctor::run(&args),
        Command::Evaluate(args) => evaluate::run(&args, screen),
        Command::Compare(args) => compare::run(&args, screen),
        Command::Inspect(args) => inspect::run(&args, screen),
        Command::Rank(command) => rank::run(&command, screen),
        Command::Adapter(command) => adapter::run(&command, screen),
        Command::Data(command) => data::run(&command, screen),
        Command::Audit(args) => audit::run(&args, screen),
        Command::Explain(args) => explain::run(&args),
    }
}
