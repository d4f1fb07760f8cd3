//! `ballast train`: runs a coordinator and its workers on this machine.

use super::estimate;
use crate::args::TrainArgs;
use crate::evaluation::RunJudge;
use crate::failure::coded;
use crate::preparing::Preparing;
use crate::progress::Presenter;
use crate::screen::Screen;
use crate::supervise::LocalWorkers;
use crate::tasks::Workers;
use crate::{report_file, setup, summary, watch};
use ballast_common::exit;
use ballast_coordinator::report::Report;
use ballast_coordinator::security::LocalAccess;
use ballast_coordinator::server::{FinalStop, Started, reachable};
use ballast_engine::{Device, machine};
use ballast_runfile::Origin;
use std::net::Ipv4Addr;

pub(super) fn run(args: &TrainArgs, screen: &Screen) -> anyhow::Result<u8> {
    let resolved = setup::resolve(&args.file, args.insecure)?;
    // Any free port is fine if the address is not set, because only local workers and `ballast status` need it.
    let any_port = *resolved.origin("cluster.bind") == Origin::Default;
    let run = resolved.run.clone();
    if let Some(stopped) = FinalStop::read(&run.run.dir)?.filter(|_| !args.go_on) {
        summary::tell(&stopped.outcome(&run), screen);
        return Ok(exit::DONE);
    }
    let preparing = Preparing::begin(screen)?;
    screen.note(&format!("run {} in {}", run.run.name, run.run.dir.display()));
    // The address is valid, because the run file has been checked.
    let ip = run.cluster.address().map_or(Ipv4Addr::LOCALHOST.into(), |address| reachable(address).ip());
    let access = LocalAccess::of(&run.security, ip)?;
    let device = if run.cluster.device == ballast_runfile::Device::Cuda { Device::Cuda(None) } else { Device::Cpu };
    let judge = RunJudge::check(&run, device, screen)?;
    let options = setup::start_options(resolved, Workers::Local, screen)?;
    let model = options.model.clone();
    let planned = setup::plan(options, screen)?.without_proof(args.without_proof);
    let spec = planned.spec();
    let complete = |report: Report| report.finished && report.steps == spec.total_steps;
    // Check this before anything is started. A complete run needs no memory.
    if !report_file::read(&run.run.dir).is_ok_and(complete) {
        machine::suits(&spec).map_err(coded)?;
        screen.note(&estimate::headline(&spec, &model)?);
    }
    if args.go_on {
        FinalStop::remove(&run.run.dir)?;
    }
    let signals = preparing.over()?;
    let outcome = setup::block_on(async {
        let started = if any_port { planned.start_on_any_port().await? } else { planned.start().await? };
        let coordinator = match started {
            Started::Running(coordinator) => coordinator,
            Started::Finished(outcome) => return Ok(outcome),
        };
        let logs = run.run.dir.join("logs");
        let workers = match LocalWorkers::spawn(&run.cluster, coordinator.local_addr(), &access, &logs) {
            Ok(workers) => workers,
            Err(failure) => {
                // Let the coordinator end normally and update its directory.
                coordinator.stopper().fail(failure).await;
                return Ok(coordinator.wait().await);
            }
        };
        screen.note(&format!("workers log to {}", logs.display()));
        watch::follow(coordinator, workers, Presenter::new(screen.clone(), run.observe.log_every), signals).await
    })??;
    let outcome = judge.judge(outcome);
    summary::tell(&outcome, screen);
    Ok(watch::tell(&outcome, screen))
}
