//! Follows a run until its end, with its events, local workers, and the signals of this process.

use crate::workers::local::{Ended, LocalWorkers, Next};
use ballast_common::{ErrorCode, Failure, exit};
use ballast_coordinator::{Coordinator, Progress, RunEvent, RunOutcome, RunPhase};
use ballast_worker::signals::StopSignals;
use std::time::{Duration, Instant};
use tokio::sync::broadcast::error::RecvError;

/// How long local workers may take to end after the run.
const PATIENCE: Duration = Duration::from_secs(10);

/// Signals within this time after the first one are the same request: `timeout` signals its child and then the child's
/// process group.
const ONE_REQUEST: Duration = Duration::from_secs(1);

/// Follows a run. The first signal requests a stop after a checkpoint, a later one stops at once. Workers on other
/// machines wait for the next coordinator, unless this one was stopped from its terminal.
pub(super) async fn follow(
    mut coordinator: Coordinator,
    mut workers: LocalWorkers,
    mut show: impl FnMut(&RunEvent, &Progress),
    mut signals: StopSignals,
) -> RunOutcome {
    let alone = workers.is_empty();
    let mut events = coordinator.events();
    let (progress, stopper) = (coordinator.progress(), coordinator.stopper());
    let outcome = coordinator.wait();
    tokio::pin!(outcome);
    let (mut listening, mut asked) = (true, None::<Instant>);
    let mut dead = Vec::new();
    let mut outcome = loop {
        tokio::select! {
            event = events.recv(), if listening => match event {
                Ok(event) => show(&event, &progress.borrow()),
                Err(RecvError::Lagged(missed)) => tracing::warn!("{missed} events were not shown"),
                Err(RecvError::Closed) => listening = false,
            },
            mut ended = workers.next_ended() => {
                // A worker that leaves while the run ends is not replaced.
                let over = asked.is_some() || progress.borrow().phase == RunPhase::Over;
                let next = if over { Next::Finished } else { workers.replace(&mut ended) };
                match next {
                    Next::Finished => dead.push(ended),
                    Next::Replaced(message) => show(&RunEvent::Warning { message }, &progress.borrow()),
                    Next::Failed(failure) => {
                        stopper.fail(failure).await;
                        dead.push(ended);
                    }
                }
            }
            name = signals.next() => {
                match asked {
                    Some(first) if first.elapsed() < ONE_REQUEST => continue,
                    Some(_) => workers.kill().await,
                    None => asked = Some(Instant::now()),
                }
                if alone && name != "SIGINT" {
                    stopper.request_leave(name).await;
                } else {
                    stopper.request_stop(name).await;
                }
            }
            outcome = &mut outcome => break outcome,
        }
    };
    while let Ok(event) = events.try_recv() {
        show(&event, &progress.borrow());
    }
    drop(show);
    dead.extend(workers.wait_or_kill(PATIENCE).await);
    dead.retain(|worker| !worker.ended_normally(outcome.exit_code));
    if let Some(cause) = outcome.failure.as_ref().and_then(|failure| worker_failure(failure, &dead)) {
        if cause.code.exit_code() == exit::FAILED {
            outcome.exit_code = exit::FAILED;
        }
        outcome.failure = Some(cause);
    }
    outcome
}

/// The signals that request a stop.
pub fn catch_signals() -> Result<StopSignals, Failure> {
    StopSignals::catch().map_err(|e| Failure::new(ErrorCode::Internal, format!("signals cannot be caught: {e}")))
}

/// The original error of a dead worker, if the coordinator only noticed its consequences.
fn worker_failure(failure: &Failure, dead: &[Ended]) -> Option<Failure> {
    let echoes = [
        ErrorCode::WorkerLost,
        ErrorCode::LeaseExpired,
        ErrorCode::CollectiveFailed,
        ErrorCode::BadFrame,
        ErrorCode::StaleGeneration,
    ];
    if echoes.contains(&failure.code) { dead.iter().find_map(Ended::failure) } else { None }
}
