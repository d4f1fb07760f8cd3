//! `ballast`, the only binary.
#![forbid(unsafe_code)]

mod answers;
mod args;
mod bars;
mod commands;
mod comparison;
mod failure;
mod pages;
mod preparing;
mod progress;
mod reporter;
mod screen;
mod summary;
mod terminal;
mod version;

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
