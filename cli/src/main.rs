//! `ballast`, the only binary: arguments, printing and exit codes. The work is done by the libraries.
//!
//! `args` is the command line. Each module of `commands` turns its arguments into options, calls a library and prints the
//! result. `screen` draws progress and tables, `failure` turns errors into messages and exit codes, and `pages` explains them.
#![forbid(unsafe_code)]

mod args;
mod commands;
mod failure;
mod pages;
mod screen;
mod signals;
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
