//! `ballast train`: runs a coordinator and its workers on this machine.

use super::{options, training};
use crate::args::TrainArgs;
use crate::screen::Screen;
use ballast_launch::Workers;

pub(super) fn run(args: &TrainArgs, screen: &Screen) -> anyhow::Result<u8> {
    let resolved = options::run_file(&args.file, args.insecure)?;
    let (_, exit_code) = training::conduct(resolved, Workers::Local, args, screen)?;
    Ok(exit_code)
}
