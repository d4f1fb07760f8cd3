//! Writes the last files of a run: adapter and report.

use super::{Ended, display::Display, final_stop};
use crate::{
    evaluation::Queue,
    membership::{MemberStatus, Stop},
    outputs::{
        metrics::StepMetrics,
        safety_report::{self, Published},
        task_results,
    },
    plan::blueprint::Blueprint,
    report::{self, Report},
    selection::Selection,
    site::Site,
};
use ballast_common::json;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_runfile::shaping_settings;
use ballast_storage::checkpoint::{self, FinalAdapter, LocalStore, StateRecord, Store};
use ballast_storage::disk::Disk;
use ballast_storage::ledger::{Ledger, Span, StepRecord};
use std::{path::PathBuf, sync::Arc};

/// The end of a run, for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunOutcome {
    /// Exit code for the process.
    pub exit_code: u8,
    /// The reason in one sentence.
    pub reason: String,
    /// The error, if it ended early.
    pub failure: Option<Failure>,
    /// Path of the final adapter.
    pub adapter: Option<PathBuf>,
    /// Path of the report.
    pub report: Option<PathBuf>,
    /// Location of the newest checkpoint.
    pub checkpoint: Option<PathBuf>,
    /// Number of workers that may still try to join and do not know that the run is over.
    pub missed: usize,
}

/// The data for the last files.
pub(crate) struct Conclusion {
    pub(crate) blueprint: Arc<Blueprint>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) files: Arc<LocalStore>,
    pub(crate) run_directory: PathBuf,
    pub(crate) site: Site,
    pub(crate) ended: Ended,
    pub(crate) total_seconds: f64,
}

impl Conclusion {
    /// Writes adapter and report after everything else has been written.
    pub(crate) async fn write(self) -> RunOutcome {
        let outcome = self.ended.outcome.clone();
        let done = RunOutcome {
            exit_code: outcome.exit_code,
            reason: outcome.reason,
            failure: outcome.failure,
            adapter: None,
            report: None,
            checkpoint: None,
            missed: self.ended.missed,
        };
        let was_unsafe = outcome.exit_code == exit::UNSAFE;
        let complete = outcome.exit_code == exit::DONE && outcome.stop != Some(Stop::Final);
        let Self { blueprint, store, files, run_directory, site, ended, total_seconds } = self;
        let Ended { recorder, queue, display, workers, metrics, selection, .. } = ended;
        let ledger = match recorder.finish().await {
            Ok(ledger) => ledger,
            Err(failure) => return ended_with(done, Err(failure)),
        };
        let last = Files {
            disk: Arc::clone(&site.disk),
            // Without a safe checkpoint there is no result.
            complete: complete || was_unsafe && ledger.result().is_some(),
            was_unsafe,
            blueprint,
            store,
            files,
            run_directory,
            total_seconds,
            queue,
            display,
            workers,
            metrics,
            selection,
        };
        let (outcome, now_ms) = (done.clone(), site.now_ms());
        let written = site.blocking.run(move || last.conclude(outcome, ledger, now_ms)).await;
        written.unwrap_or_else(|failure| ended_with(done, Err(failure)))
    }
}

/// Combines the outcome of the run with the result of writing its last files.
fn ended_with(done: RunOutcome, written: Result<RunOutcome, Failure>) -> RunOutcome {
    match written {
        Ok(outcome) => outcome,
        // This error only matters if the run had not failed before.
        Err(failure) if done.exit_code == exit::DONE => RunOutcome {
            exit_code: failure.code.exit_code(),
            reason: failure.message.clone(),
            failure: Some(failure),
            ..done
        },
        Err(failure) => {
            tracing::error!(code = failure.code.as_str(), "{failure}");
            done
        }
    }
}

/// The data for the last files, except for the ledger.
struct Files {
    disk: Arc<dyn Disk>,
    /// Whether the run is complete.
    complete: bool,
    /// Whether training ended because the model refused too little.
    was_unsafe: bool,
    blueprint: Arc<Blueprint>,
    store: Arc<dyn Store>,
    files: Arc<LocalStore>,
    run_directory: PathBuf,
    total_seconds: f64,
    queue: Queue,
    display: Display,
    workers: Vec<MemberStatus>,
    metrics: Vec<StepMetrics>,
    selection: Selection,
}

impl Files {
    /// Writes all files, and the outcome to the ledger. Blocks.
    fn conclude(self, done: RunOutcome, mut ledger: Ledger, now_ms: u64) -> RunOutcome {
        let (files, complete) = (Arc::clone(&self.files), self.complete);
        // Why a complete run has fewer steps than planned.
        let early = ledger.result().filter(|_| complete && done.failure.is_none());
        let reason = early.map_or_else(|| done.reason.clone(), |result| format!("{}: {}", result.reason, done.reason));
        let done = RunOutcome { reason, ..done };
        let outcome = ended_with(done.clone(), self.write(&done, &ledger));
        if let Err(error) = final_stop::update_at_end(&files, complete, outcome.missed) {
            tracing::warn!("the run directory does not tell whether the run was stopped for good: {error}");
        }
        // The outcome is final here, even if some files could not be written.
        let code = outcome.failure.as_ref().map(|failure| failure.code);
        if let Err(error) = ledger.end(now_ms, code, &outcome.reason) {
            tracing::error!(%error, "the ledger does not tell how the run ended");
        }
        outcome
    }

    fn write(self, outcome: &RunOutcome, ledger: &Ledger) -> Result<RunOutcome, Failure> {
        let Self {
            disk,
            complete: finished,
            was_unsafe,
            blueprint,
            store,
            files,
            run_directory,
            total_seconds,
            queue,
            display,
            workers,
            metrics,
            selection,
        } = self;
        let evaluation_seconds = display.evaluation_time().map(|t| t.as_secs_f64());
        let exactly_once = ledger.verify(blueprint.data.samples.len() as u64)?;
        let accept = |state: &StateRecord| ledger.knows(state.step, &state.state_sha256);
        let (newest, passed_over) = checkpoint::newest(&*store, &blueprint.shapes, &accept)?;
        passed_over.into_iter().for_each(|warning| display.warn(warning));
        let is_trained = ledger.head() == ledger.result().map_or(blueprint.total_steps, |result| result.step);
        let adapter = match &newest {
            // A failed evaluation does not affect the adapter.
            Some(c) if (finished || is_trained && !was_unsafe) && c.state.step == ledger.head() => {
                checkpoint::fence(&*store, ledger.term())?;
                if store.place() != files.place() {
                    checkpoint::publish_average(&*store, c, &blueprint.adapter_config)?;
                    checkpoint::publish_adapter(&*store, &c.adapter, &blueprint.adapter_config)?;
                }
                checkpoint::publish_average(&*files, c, &blueprint.adapter_config)?;
                Some(checkpoint::publish_adapter(&*files, &c.adapter, &blueprint.adapter_config)?)
            }
            // An adapter from an older checkpoint would look like the result.
            _ if finished => {
                let step = ledger.head();
                let message =
                    format!("the checkpoint of the last step ({step}) does not verify: no adapter is published");
                return Err(Failure::new(ErrorCode::CheckpointCorrupt, message));
            }
            _ => None,
        };
        let evaluation = (queue.is_done() && queue.progress().1 > 0).then(|| blueprint.summarize(&queue));
        let published = adapter.as_ref().zip(newest.as_ref());
        let published = published.map(|(adapter, newest)| Published {
            run_directory: &run_directory,
            adapter,
            state: &newest.state,
        });
        let safety = safety_report::write(&blueprint, &queue, published, ledger.result(), &files, selection.measured());
        let safety = match safety {
            Err(failure) => {
                display.warn(format!("the safety report cannot be written: {failure}"));
                None
            }
            Ok(report) => report.map(|report| report.conclusions),
        };
        let report = Report {
            format: Report::FORMAT,
            run: blueprint.run.run.name.clone(),
            finished,
            outcome: outcome.reason.clone(),
            error_code: outcome.failure.as_ref().map(|f| f.code.to_string()),
            steps: ledger.head(),
            total_steps: blueprint.total_steps,
            settings: shaping_settings(&json::value(&blueprint.run)),
            inputs: report::Inputs {
                model_sha256: blueprint.model.sha256.clone(),
                data_sha256: blueprint.data.sha256.clone(),
                samples: blueprint.data.samples.len() as u64,
                binary_sha256: blueprint.binary.sha256.clone(),
                build: blueprint.binary.build.clone(),
            },
            data: blueprint.data.stats.clone(),
            losses: ledger.steps().filter(|s| s.skipped.is_none()).map(|s| s.loss).collect(),
            skipped: ledger.steps().filter_map(skipped).collect(),
            throughput: throughput(ledger, &metrics, total_seconds, evaluation_seconds),
            workers: workers.into_iter().filter_map(|m| Some(report::Worker { rank: m.rank?, name: m.name })).collect(),
            exactly_once,
            checkpoints: display.checkpoints(),
            generations: Span::all(ledger.steps()),
            evaluation,
            safety: safety.unwrap_or_default(),
            measurements: selection.measured().collect(),
            result: ledger.result().cloned(),
            adapter: adapter.as_ref().map(|FinalAdapter { directory, sha256 }| report::Adapter {
                path: (*directory).to_owned(),
                sha256: sha256.clone(),
            }),
            warnings: display.warnings(),
        };
        let written = match files.put(report::REPORT, &json::file(&report)) {
            Ok(()) => {
                if finished {
                    task_results::remove(&*disk, &run_directory);
                }
                Some(run_directory.join(report::REPORT))
            }
            // The adapter is the main result and has been written.
            Err(error) if finished => {
                display.warn(format!(
                    "the run is complete but for its report, which cannot be written: {error}; the same command writes it when there is room"
                ));
                None
            }
            Err(error) => return Err(error.into()),
        };
        Ok(RunOutcome {
            adapter: adapter.map(|a| run_directory.join(a.directory)),
            report: written,
            checkpoint: newest.map(|c| checkpoint::locate(&*store, &c.directory)),
            ..outcome.clone()
        })
    }
}

fn skipped(step: &StepRecord) -> Option<report::SkippedStep> {
    Some(report::SkippedStep { step: step.step, skipped: step.skipped.clone()? })
}

fn throughput(
    ledger: &Ledger,
    metrics: &[StepMetrics],
    total_seconds: f64,
    evaluation_seconds: Option<f64>,
) -> report::Throughput {
    let mut seconds: Vec<f64> = metrics.iter().map(|m| m.seconds).collect();
    seconds.sort_unstable_by(f64::total_cmp);
    let training_seconds: f64 = seconds.iter().sum();
    // Count the tokens of the measured steps only, because some metrics may be missing.
    let timed_tokens: u64 = metrics.iter().map(|m| m.tokens).sum();
    report::Throughput {
        tokens: ledger.steps().map(|s| s.tokens).sum(),
        training_seconds,
        tokens_per_second: (training_seconds > 0.0).then(|| timed_tokens as f64 / training_seconds),
        median_step_seconds: seconds.get(seconds.len() / 2).copied(),
        evaluation_seconds,
        total_seconds,
    }
}
