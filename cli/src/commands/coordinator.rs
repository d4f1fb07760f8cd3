//! `ballast coordinator`: coordinates workers that are started separately.

use super::{options, training};
use crate::args::CoordinatorArgs;
use crate::failure::coded;
use crate::screen::Screen;
use ballast_launch::Workers;
use ballast_launch::run::farewell;

pub(super) fn run(args: &CoordinatorArgs, screen: &Screen) -> anyhow::Result<u8> {
    let resolved = options::run_file(&args.run.file, args.run.insecure)?;
    resolved.require_port().map_err(coded)?;
    let file = resolved.run.clone();
    let (ending, exit_code) = training::conduct(resolved, Workers::Remote, &args.run, screen)?;
    // For workers the run is over, even if the judge has failed.
    let tell = match (ending.was_complete, args.tell_workers) {
        (false, _) => farewell::tell_replacements,
        (true, true) => farewell::tell_starting_workers,
        (true, false) => farewell::tell_waiting_workers,
    };
    tell(file, &ending.outcome, screen.context())?;
    Ok(exit_code)
}
