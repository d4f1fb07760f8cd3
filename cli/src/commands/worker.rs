//! `ballast worker`

use super::options;
use crate::args::WorkerArgs;
use crate::failure::{self, coded};
use crate::screen::Screen;
use crate::version::BUILD;
use ballast_common::{Coded, Failure};
use ballast_engine::WorkerError;
use ballast_launch::{admin, machine};
use ballast_worker::WorkerOptions;

pub(super) fn run(args: WorkerArgs, screen: &Screen) -> anyhow::Result<u8> {
    let unfit_exit_code = args.unfit_exit_code;
    match (work(args), unfit_exit_code) {
        (Err(error), Some(code)) if error.unfit() => {
            failure::tell_as(&Failure::new(error.code(), error.to_string()), code, screen);
            Ok(code)
        }
        (outcome, _) => outcome.map_err(coded),
    }
}

fn work(args: WorkerArgs) -> Result<u8, WorkerError> {
    let options = WorkerOptions {
        security: admin::with_token(options::trust(&args.trust))?,
        coordinator: args.coordinator,
        build: BUILD.into(),
        name: args.name,
        ring_bind: args.ring_bind,
        ring_advertise: args.ring_advertise,
        model: args.model,
        device: args.device,
        threads: args.threads,
        memory: machine::available_memory(),
        insecure: args.trust.insecure,
        connect_timeout: args.connect_timeout,
        rejoin_timeout: args.rejoin_timeout,
    };
    ballast_worker::run(options)
}
