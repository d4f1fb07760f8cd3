//! `ballast stop`

use super::options;
use crate::args::StopArgs;
use crate::screen::Screen;
use ballast_common::exit;
use ballast_launch::admin::Stop;

pub(super) fn run(args: &StopArgs, screen: &Screen) -> anyhow::Result<u8> {
    screen.note(&match options::admin(&args.connection)?.stop(args.for_good)? {
        Stop::Requested if args.for_good => {
            "the run will stop for good after a checkpoint; `--resume` starts it again".to_owned()
        }
        Stop::Requested => "the run will stop after a checkpoint; `ballast status` tells how far it is".to_owned(),
        Stop::AlreadyStopping => "the run is stopping already".to_owned(),
        Stop::Complete(run) => format!("the run in {} is complete", run.display()),
        Stop::Marked(run) => format!("the run in {} is stopped for good; `--resume` starts it again", run.display()),
    });
    Ok(exit::DONE)
}
