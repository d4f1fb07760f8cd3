//! Waits after the end of a run to tell remaining workers about it.

use super::catch_signals;
use crate::runtime::block_on;
use crate::{Context, Event};
use ballast_common::{Failure, exit};
use ballast_coordinator::{Farewell, RunOutcome};
use ballast_runfile::RunFile;
use std::time::Duration;

/// How long to wait for workers that are already looking for a coordinator. They try every two seconds; on Kubernetes
/// it takes longer.
const WAITING: Duration = Duration::from_secs(10);

/// Tells the replacements of workers that were lost shortly before the end.
pub fn tell_replacements(run: RunFile, outcome: &RunOutcome, context: Context<'_>) -> Result<(), Failure> {
    let patience = Duration::from_millis(run.cluster.farewell_ms);
    say(run, outcome, patience, context)
}

/// Tells workers that were waiting for this coordinator, although the run was already complete.
pub fn tell_waiting_workers(run: RunFile, outcome: &RunOutcome, context: Context<'_>) -> Result<(), Failure> {
    let patience = Duration::from_millis(run.cluster.farewell_ms).min(WAITING);
    say(run, outcome, patience, context)
}

/// Tells workers that are started together with this coordinator, although the run was already complete.
pub fn tell_starting_workers(run: RunFile, outcome: &RunOutcome, context: Context<'_>) -> Result<(), Failure> {
    let outcome = RunOutcome { missed: run.cluster.workers as usize, ..outcome.clone() };
    tell_replacements(run, &outcome, context)
}

fn say(run: RunFile, outcome: &RunOutcome, patience: Duration, context: Context<'_>) -> Result<(), Failure> {
    if outcome.exit_code != exit::DONE || outcome.missed == 0 || patience.is_zero() {
        return Ok(());
    }
    let (workers, Context { build, reporter }) = (outcome.missed, context);
    reporter.event(Event::Farewell { workers, patience });
    block_on(async {
        let mut signals = catch_signals()?;
        tokio::select! {
            told = Farewell::new(run, build, &outcome.reason).say(workers, patience) => match told {
                Ok(told) => reporter.note(&format!("workers that were told: {told}")),
                // This does not change the result of the run.
                Err(failure) => reporter.warn(&format!("workers that still come are not told: {failure}")),
            },
            _ = signals.next() => {}
        }
        Ok(())
    })?
}
