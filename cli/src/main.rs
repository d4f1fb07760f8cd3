//! `ballast`, the only binary.
#![forbid(unsafe_code)]

mod answers;
mod args;
mod bars;
mod commands;
mod comparison;
mod connection;
mod descriptors;
mod downloads;
mod evaluation;
mod evaluation_files;
mod failure;
mod farewell;
mod initial_adapter;
mod machine_memory;
mod own_directory;
mod pages;
mod preparing;
mod progress;
mod prompt_kinds;
mod public_sets;
mod replay;
mod report_file;
mod safety_card;
mod safety_prompts;
mod screen;
mod setup;
mod summary;
mod supervise;
mod tasks;
mod terminal;
mod unstarted;
mod version;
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
