//! A training run: plans it, starts its coordinator and workers, and follows them to the end.

mod estimate;
pub mod farewell;
mod follow;

pub use estimate::Estimate;
pub use follow::catch_signals;

use crate::runtime::block_on;
use crate::workers::local::{self, LocalWorkers};
use crate::{Context, Reporter, Workers, inputs};
use ballast_common::Failure;
use ballast_coordinator::report::Report;
use ballast_coordinator::security::LocalAccess;
use ballast_coordinator::{FinalStop, Planned, Progress, RunEvent, RunOutcome, Started};
use ballast_runfile::{Origin, Resolved, RunFile};
use ballast_worker::signals::StopSignals;

/// How to start a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Who starts its workers.
    pub workers: Workers,
    /// Whether to resume it although it was stopped for good.
    pub resume: bool,
    /// Whether to resume from a checkpoint whose steps the ledger has lost.
    pub without_proof: bool,
}

/// A run that is ready to start.
pub struct Run<'a> {
    file: RunFile,
    planned: Planned,
    /// What local workers need to join; `None` if the workers are started separately.
    access: Option<LocalAccess>,
    /// Whether any free port will do, because only local workers and `ballast status` need the address.
    any_port: bool,
    reporter: &'a dyn Reporter,
}

/// How a run has ended.
pub struct Ending {
    /// Its result, or why it has none.
    pub outcome: RunOutcome,
    /// Whether it was complete before this start, so that no worker was needed.
    pub was_complete: bool,
}

impl<'a> Run<'a> {
    /// Prepares the inputs of a run and plans it. Nothing needs to be saved if the process ends meanwhile.
    ///
    /// # Errors
    /// When an input cannot be used, or local workers would not fit this machine.
    pub fn plan(resolved: Resolved, options: Options, context: Context<'a>) -> Result<Self, Failure> {
        let (file, reporter) = (resolved.run.clone(), context.reporter);
        let is_local = options.workers == Workers::Local;
        let any_port = is_local && *resolved.origin("cluster.bind") == Origin::Default;
        let access = if is_local { Some(local::access(&file)?.1) } else { None };
        let inputs = inputs::start_options(resolved, options.workers, context)?;
        let (model, warnings) = (inputs.model.clone(), inputs.data.warnings.clone());
        // The warnings of the data may explain why there is no plan.
        let explain = |_: &Failure| warnings.iter().for_each(|warning| reporter.warn(warning));
        let planned = Planned::new(inputs).inspect_err(explain)?.without_proof(options.without_proof);
        if is_local {
            let spec = planned.spec();
            // A complete run needs no memory.
            if !Report::read(&file.run.dir).is_ok_and(|report| report.finished && report.steps == spec.total_steps) {
                ballast_engine::machine::suits(&spec)?;
                reporter.note(&estimate::headline(&spec, &model)?);
            }
        }
        if options.resume {
            FinalStop::remove(&file.run.dir)?;
        }
        Ok(Self { file, planned, access, any_port, reporter })
    }

    /// Trains until the run ends or `signals` stop it. `show` gets each event with the progress at that time, and is
    /// dropped after the last one.
    ///
    /// # Errors
    /// When the coordinator cannot start. Later failures are part of the outcome.
    pub fn train(self, signals: StopSignals, show: impl FnMut(&RunEvent, &Progress)) -> Result<Ending, Failure> {
        let Self { file, planned, access, any_port, reporter } = self;
        block_on(async {
            let started = if any_port { planned.start_on_any_port().await? } else { planned.start().await? };
            let coordinator = match started {
                Started::Running(coordinator) => coordinator,
                Started::Finished(outcome) => return Ok(Ending { outcome, was_complete: true }),
            };
            let logs = file.run.dir.join("logs");
            let workers = access.map_or(Ok(LocalWorkers::none()), |access| {
                LocalWorkers::spawn(&file.cluster, coordinator.local_addr(), &access, &logs)
                    .inspect(|_| reporter.note(&format!("workers log to {}", logs.display())))
            });
            let outcome = match workers {
                Ok(workers) => follow::follow(coordinator, workers, show, signals).await,
                Err(failure) => {
                    // Let the coordinator end normally and update its directory.
                    coordinator.stopper().fail(failure).await;
                    coordinator.wait().await
                }
            };
            Ok(Ending { outcome, was_complete: false })
        })?
    }
}
