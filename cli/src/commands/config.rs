//! `ballast config`

use super::options;
use crate::args::ConfigCommand;
use crate::screen;
use ballast_common::exit;
use ballast_runfile as runfile;

pub(super) fn run(command: &ConfigCommand) -> anyhow::Result<u8> {
    match command {
        ConfigCommand::Show(args) => screen::print(&options::run_file(&args.file, args.insecure)?.to_toml())?,
        ConfigCommand::Schema => screen::print(&format!("{:#}\n", runfile::schema()))?,
    }
    Ok(exit::DONE)
}
