//! `ballast config`

use super::options;
use crate::args::{ConfigCommand, TrainArgs};
use crate::screen;
use ballast_common::exit;
use ballast_runfile as runfile;

pub(super) fn run(command: &ConfigCommand) -> anyhow::Result<u8> {
    match command {
        ConfigCommand::Show(args) => show(args)?,
        ConfigCommand::Schema => screen::print(&format!("{:#}\n", runfile::schema()))?,
    }
    Ok(exit::DONE)
}

fn show(args: &TrainArgs) -> anyhow::Result<()> {
    let resolved = options::run_file(&args.file, args.insecure)?;
    screen::print(&resolved.to_toml())
}
