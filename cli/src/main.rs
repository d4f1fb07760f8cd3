//! `ballast`, the only binary.
#![forbid(unsafe_code)]

mod answers;
mod args;
mod bars;
mod commands;
mod comparison;
mod connection;
#[path = "../../crates/launch/src/machine/descriptors.rs"]
mod descriptors;
mod downloads;
mod evaluation;
#[path = "../../crates/evaluation/src/files/results.rs"]
mod evaluation_files;
mod failure;
#[path = "../../crates/launch/src/run/farewell.rs"]
mod farewell;
#[path = "../../crates/launch/src/inputs/initial_adapter.rs"]
mod initial_adapter;
#[path = "../../crates/launch/src/machine/memory.rs"]
mod machine_memory;
#[path = "../../crates/evaluation/src/files/own_directory.rs"]
mod own_directory;
mod pages;
mod preparing;
mod progress;
#[path = "../../crates/evaluation/src/prompt_kinds.rs"]
mod prompt_kinds;
#[path = "../../crates/evaluation/src/public_sets/mod.rs"]
mod public_sets;
#[path = "../../crates/launch/src/inputs/replay.rs"]
mod replay;
mod report_file;
#[path = "../../crates/evaluation/src/card/mod.rs"]
mod safety_card;
#[path = "../../crates/launch/src/inputs/safety_prompts.rs"]
mod safety_prompts;
mod screen;
#[path = "../../crates/launch/src/inputs/mod.rs"]
mod setup;
mod summary;
#[path = "../../crates/launch/src/workers/local.rs"]
mod supervise;
#[path = "../../crates/launch/src/tasks/mod.rs"]
mod tasks;
mod terminal;
#[path = "../../crates/launch/src/run_directory/unstarted.rs"]
mod unstarted;
mod version;
#[path = "../../crates/launch/src/run/follow.rs"]
mod watch;

use std::process::ExitCode;

/// Preparing data makes many small allocations and keeps some of them. With the C library's allocator this becomes
/// slower with the number of rows.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    failure::explain_panics();
    args::parse()
        .and_then(|cli| {
            let screen = screen::Screen::new(cli.log, &cli.command)?;
            let result = commands::run(cli.command, &screen);
            Ok(failure::exit_code(result, &screen))
        })
        .unwrap_or_else(|message| failure::usage(&message))
}
