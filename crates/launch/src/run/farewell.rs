//! Waits after the end of a run to tell remaining workers about it.

use crate::args::LogFormat;
use crate::screen::Screen;
use crate::version::BUILD;
use crate::{setup, watch};
use ballast_common::{Failure, exit};
use ballast_coordinator::server::{Farewell, RunOutcome};
use ballast_runfile::RunFile;
use serde_json::json;
use std::time::Duration;

/// How long to wait for workers that are already looking for a coordinator. They try every two seconds; on Kubernetes
/// it takes longer.
const WAITING: Duration = Duration::from_secs(10);

/// Tells the replacements of workers that were lost shortly before the end.
pub(crate) fn tell_replacements(run: RunFile, outcome: &RunOutcome, screen: &Screen) -> Result<(), Failure> {
    let patience = Duration::from_millis(run.cluster.farewell_ms);
    say(run, outcome, patience, screen)
}

/// Tells workers that were waiting for this coordinator, although the run was already complete.
pub(crate) fn tell_waiting_workers(run: RunFile, outcome: &RunOutcome, screen: &Screen) -> Result<(), Failure> {
    let patience = Duration::from_millis(run.cluster.farewell_ms).min(WAITING);
    say(run, outcome, patience, screen)
}

/// Tells workers that are started together with this coordinator, although the run was already complete.
pub(crate) fn tell_starting_workers(run: RunFile, outcome: &RunOutcome, screen: &Screen) -> Result<(), Failure> {
    let outcome = RunOutcome { missed: run.cluster.workers as usize, ..outcome.clone() };
    tell_replacements(run, &outcome, screen)
}

fn say(run: RunFile, outcome: &RunOutcome, patience: Duration, screen: &Screen) -> Result<(), Failure> {
    if outcome.exit_code != exit::DONE || outcome.missed == 0 || patience.is_zero() {
        return Ok(());
    }
    let workers = outcome.missed;
    match screen.format() {
        LogFormat::Json => {
            screen.json(&json!({"event": "farewell", "workers": workers, "seconds": patience.as_secs_f64()}));
        }
        LogFormat::Text => screen.line(&format!(
            "telling workers that still come that the run is over: up to {workers}, for up to {patience:?} (cluster.farewell_ms)"
        )),
    }
    setup::block_on(async {
        let mut signals = watch::catch_signals()?;
        tokio::select! {
            told = Farewell::new(run, BUILD, &outcome.reason).say(workers, patience) => match told {
                Ok(told) => screen.note(&format!("workers that were told: {told}")),
                // This does not change the result of the run.
                Err(failure) => screen.note(&format!("warning: workers that still come are not told: {failure}")),
            },
            _ = signals.next() => {}
        }
        Ok(())
    })?
}
