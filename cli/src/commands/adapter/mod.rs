//! `ballast adapter`: tools for adapters after training.

mod combine;
mod into_base;
mod model_files;
mod peft_directory;
mod project;
mod sweep;
mod to_gguf;

use crate::args::AdapterCommand;
use crate::failure::failure;
use crate::screen::Screen;
use ballast_adapter::Saved;
use ballast_common::{Failure, exit};
use ballast_launch::run_directory::adapter_with_warning;
use std::path::{Path, PathBuf};

pub(super) fn run(command: &AdapterCommand, screen: &Screen) -> anyhow::Result<u8> {
    match command {
        AdapterCommand::Scale(args) => combine::scale(args, screen)?,
        AdapterCommand::Merge(args) => combine::merge(args, screen)?,
        AdapterCommand::Subtract(args) => combine::subtract(args, screen)?,
        AdapterCommand::Sweep(args) => sweep::run(args, screen)?,
        AdapterCommand::IntoBase(args) => into_base::run(args, screen)?,
        AdapterCommand::ToGguf(args) => to_gguf::run(args, screen)?,
        AdapterCommand::Project(args) => project::run(args, screen)?,
    }
    Ok(exit::DONE)
}

/// See [`ballast_evaluation::WriteAdapter`].
pub(super) fn write_variant(saved: &Saved, source: &Path, directory: &Path) -> Result<(), Failure> {
    peft_directory::put_once(saved, source, directory).map_err(|error| failure(&error))
}

/// Reads the adapter of a run, a checkpoint or a directory. Also returns its directory.
fn read(named: &Path, screen: &Screen) -> anyhow::Result<(Saved, PathBuf)> {
    let directory = adapter_with_warning(named, screen)?;
    Ok((ballast_adapter::read(&directory)?, directory))
}
