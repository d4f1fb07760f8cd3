//! The commands, each in its own module. A command turns its arguments into options, calls a library, and prints the
//! result.

mod adapter;
mod audit;
mod certs;
mod compare;
mod config;
mod coordinator;
mod data;
mod doctor;
mod estimate;
mod evaluate;
mod explain;
mod inspect;
mod options;
mod prepare;
mod rank;
mod status;
mod stop;
mod train;
mod training;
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
        Command::Inspect(args) => inspect::run(args, screen),
        Command::Rank(command) => rank::run(command, screen),
        Command::Adapter(command) => adapter::run(command, screen),
        Command::Data(command) => data::run(&command, screen),
        Command::Audit(args) => audit::run(&args, screen),
        Command::Explain(args) => explain::run(&args),
    }
}
