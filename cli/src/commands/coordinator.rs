//! `ballast coordinator`: coordinates workers that are started separately.

use crate::args::CoordinatorArgs;
use crate::evaluation::RunJudge;
use crate::failure::coded;
use crate::preparing::Preparing;
use crate::progress::Presenter;
use crate::screen::Screen;
use crate::supervise::LocalWorkers;
use crate::tasks::Workers;
use crate::{farewell, setup, summary, watch};
use ballast_common::{Failure, exit};
use ballast_coordinator::server::{FinalStop, Started};
use ballast_engine::Device;

pub(super) fn run(args: &CoordinatorArgs, screen: &Screen) -> anyhow::Result<u8> {
    let CoordinatorArgs { run: args, tell_workers } = args;
    let tell = if *tell_workers { farewell::tell_starting_workers } else { farewell::tell_waiting_workers };
    let resolved = setup::resolve(&args.file, args.insecure)?;
    resolved.require_port().map_err(coded)?;
    let run = resolved.run.clone();
    if let Some(stopped) = FinalStop::read(&run.run.dir)?.filter(|_| !args.go_on) {
        let outcome = stopped.outcome(&run);
        summary::tell(&outcome, screen);
        tell(run, &outcome, screen)?;
        return Ok(exit::DONE);
    }
    let preparing = Preparing::begin(screen)?;
    screen.note(&format!("run {} in {}", run.run.name, run.run.dir.display()));
    // The GPUs of the run are on other machines.
    let judge = RunJudge::check(&run, Device::Cpu, screen)?;
    let planned = setup::plan(setup::start_options(resolved, Workers::Remote, screen)?, screen)?
        .without_proof(args.without_proof);
    if args.go_on {
        FinalStop::remove(&run.run.dir)?;
    }
    let signals = preparing.over()?;
    let (outcome, trained) = setup::block_on(async {
        match planned.start().await? {
            Started::Running(coordinator) => {
                let presenter = Presenter::new(screen.clone(), run.observe.log_every);
                let outcome = watch::follow(coordinator, LocalWorkers::none(), presenter, signals).await?;
                Ok::<_, Failure>((outcome, true))
            }
            Started::Finished(outcome) => Ok((outcome, false)),
        }
    })??;
    let judged = judge.judge(outcome.clone());
    summary::tell(&judged, screen);
    let exit_code = watch::tell(&judged, screen);
    // For workers the run is over, even if the judge has failed.
    if trained {
        farewell::tell_replacements(run, &outcome, screen)?;
    } else {
        tell(run, &outcome, screen)?;
    }
    Ok(exit_code)
}
