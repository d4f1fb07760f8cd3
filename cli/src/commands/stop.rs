//! `ballast stop`

use super::admin;
use crate::args::StopArgs;
use crate::report_file;
use crate::screen::Screen;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_coordinator::server::FinalStop;
use ballast_proto::v1::StopRequest;
use std::path::Path;

pub(super) fn run(args: &StopArgs, screen: &Screen) -> anyhow::Result<u8> {
    let for_good = args.for_good;
    let answer = admin::ask(&args.connection, async |mut admin| admin.stop(StopRequest { for_good }).await);
    let answer = match (answer, &args.connection.run) {
        (Err(error), Some(run)) if for_good && nobody_is_there(&error) => {
            screen.note(&without_coordinator(run)?);
            return Ok(exit::DONE);
        }
        (answer, _) => answer?,
    };
    screen.note(match (answer.requested, for_good) {
        (true, true) => "the run will stop for good after a checkpoint; `--resume` starts it again",
        (true, false) => "the run will stop after a checkpoint; `ballast status` tells how far it is",
        (false, _) => "the run is stopping already",
    });
    Ok(exit::DONE)
}

/// Whether no coordinator is running, as far as can be concluded from the error.
fn nobody_is_there(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<Failure>().map(|failure| failure.code);
    matches!(code, Some(ErrorCode::ReportUnreadable | ErrorCode::CoordinatorUnreachable))
}

/// Stops a run permanently without a running coordinator. Returns a message.
fn without_coordinator(run: &Path) -> Result<String, Failure> {
    if report_file::read(run).is_ok_and(|report| report.finished) {
        return Ok(format!("the run in {} is complete", run.display()));
    }
    FinalStop::write(run)?;
    Ok(format!("the run in {} is stopped for good; `--resume` starts it again", run.display()))
}
