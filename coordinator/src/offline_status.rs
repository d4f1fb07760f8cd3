//! The status of a run without a running coordinator, read from its directory.

use crate::report::{REPORT, Report};
use ballast_common::{ErrorCode, Failure};
use ballast_storage::checkpoint::{self, LocalStore, RUN_FILE, RunRecord};
use ballast_storage::ledger::{self, Gap, LEDGER, Record, RunResult};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The status in a run directory.
#[derive(Clone, Debug, PartialEq)]
pub struct OfflineStatus {
    /// Name of the run; by default the name of the directory.
    pub run: String,
    /// The directory, as given by the user.
    pub directory: PathBuf,
    /// Whether the run is complete.
    pub finished: bool,
    /// Newest valid step.
    pub step: u64,
    /// Number of steps in the whole run, if known.
    pub total_steps: Option<u64>,
    /// Loss of the newest step that was not skipped.
    pub loss: Option<f64>,
    /// Training speed over the whole run.
    pub tokens_per_second: Option<f64>,
    /// Step of the newest checkpoint in the directory.
    pub checkpoint: Option<u64>,
    /// Whether this checkpoint is newer than the ledger, which has then lost its last records.
    pub lost_records: bool,
    /// Whether the checkpoints are in another store (`checkpoint.store`).
    pub stored_elsewhere: bool,
    /// How the last coordinator ended; `None` if its process died, or if it is running on another machine.
    pub ending: Option<Ending>,
}

/// The recorded end of a coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Ending {
    /// Error code, if it ended early.
    pub code: Option<String>,
    /// The reason in one sentence.
    pub reason: String,
    /// Time in milliseconds since 1970; 0 if it was not recorded.
    pub at_ms: u64,
}

impl OfflineStatus {
    /// Reads the status from a run directory.
    ///
    /// # Errors
    /// `ReportUnreadable` when it is not a run directory; `LedgerCorrupt` when the ledger is damaged before its last
    /// line.
    pub fn of(run_directory: &Path) -> Result<Self, Failure> {
        let path = run_directory.join(LEDGER);
        if !path.is_file() {
            let message =
                format!("{}: there is no ledger, so it is not the directory of a run", run_directory.display());
            return Err(Failure::new(ErrorCode::ReportUnreadable, message));
        }
        let (records, ..) = ledger::read(&path).map_err(Failure::from)?;
        // No coordinator has started since the last step, so a report with the same number of steps belongs to this
        // end.
        let last_is_step = matches!(records.last(), Some(Record::Step(_)));
        let LedgerSummary { step, newest, losses, ending, result } = LedgerSummary::from_records(records);
        let checkpoint = checkpoint::newest_step(&LocalStore::open(run_directory)?)?;
        let record: Option<RunRecord> = read(run_directory, RUN_FILE);
        // If the run was continued, the report belongs to an earlier end.
        let report = read(run_directory, REPORT).filter(|report: &Report| report.steps == step);
        // On a full disk the end may be missing from the ledger.
        let reported = report.as_ref().filter(|_| last_is_step).map(|report| Ending {
            code: report.error_code.clone(),
            reason: report.outcome.clone(),
            at_ms: 0,
        });
        let ending = ending.or(reported);
        let planned = record.as_ref().map(|r| r.total_steps).or(report.as_ref().map(|r| r.total_steps));
        let total_steps = result.or(planned);
        let complete = || total_steps == Some(step) && ending.as_ref().is_some_and(|ending| ending.code.is_none());
        let name = || run_directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Self {
            finished: report
                .as_ref()
                .map_or_else(complete, |r| r.finished && total_steps.is_none_or(|all| all == step)),
            run: record
                .as_ref()
                .map(|r| r.name.clone())
                .or(report.as_ref().map(|r| r.run.clone()))
                .unwrap_or_else(name),
            directory: run_directory.to_owned(),
            step,
            total_steps,
            loss: losses.into_values().next_back(),
            tokens_per_second: report.and_then(|report| report.throughput.tokens_per_second),
            checkpoint,
            lost_records: checkpoint.is_some_and(|checkpoint| checkpoint > newest),
            stored_elsewhere: record.is_none(),
            ending,
        })
    }
}

/// The status in the ledger.
#[derive(Default)]
struct LedgerSummary {
    step: u64,
    /// The newest step that was ever recorded, whether it is still valid or not.
    newest: u64,
    /// Losses of valid steps.
    losses: BTreeMap<u64, f64>,
    ending: Option<Ending>,
    /// The step of the result, if training ended with an earlier state than its last one.
    result: Option<u64>,
}

impl LedgerSummary {
    fn from_records(records: Vec<Record>) -> Self {
        records.into_iter().fold(Self::default(), |mut summary, record| {
            match record {
                Record::Start { .. } => summary.ending = None,
                Record::Step(step) => {
                    summary.step = step.step;
                    if step.skipped.is_none() {
                        summary.losses.insert(step.step, step.loss);
                    }
                }
                Record::Rewind { to } => {
                    summary.losses.split_off(&to.saturating_add(1));
                    summary.step = to;
                }
                Record::Gap(Gap { to, .. }) => summary.step = to,
                Record::Result(RunResult { step, .. }) => {
                    summary.losses.split_off(&step.saturating_add(1));
                    (summary.step, summary.result) = (step, Some(step));
                }
                Record::Slow { .. } => {}
                Record::End { at_ms, code, reason } => summary.ending = Some(Ending { code, reason, at_ms }),
            }
            summary.newest = summary.newest.max(summary.step);
            summary
        })
    }
}

/// Reads a JSON file; `None` if it is missing or has the format of another version.
fn read<T: DeserializeOwned>(directory: &Path, name: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(directory.join(name)).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_storage::ledger::{Ledger, Provenance, SampleSet, StepRecord};

    fn step(step: u64) -> StepRecord {
        StepRecord {
            step,
            data_epoch: 0,
            generation: (1, 1),
            samples: SampleSet::new([step as u32]).unwrap(),
            loss: step as f64,
            loss_tokens: 1,
            tokens: 1,
            state_sha256: "00".into(),
            at_ms: 0,
            skipped: None,
            measured: Vec::new(),
            streams: Vec::new(),
        }
    }

    #[test]
    fn the_status_is_read_from_a_run_directory() {
        let directory = tempfile::tempdir().unwrap();
        let run = directory.path().join("demo");
        assert_eq!(OfflineStatus::of(&run).unwrap_err().code, ErrorCode::ReportUnreadable);
        assert!(!run.exists(), "looking makes nothing");
        fs::create_dir(&run).unwrap();
        let (mut ledger, _) = Ledger::open(&run.join(LEDGER)).unwrap();
        ledger.start(1, &Provenance::default(), 9, 0).unwrap();
        (1..=3).for_each(|n| ledger.commit(step(n)).unwrap());
        ledger.rewind(2).unwrap();
        let killed = OfflineStatus::of(&run).unwrap();
        assert_eq!((&*killed.run, killed.step, killed.loss, killed.finished), ("demo", 2, Some(2.0), false));
        assert_eq!((killed.ending, killed.checkpoint, killed.total_steps), (None, None, None));
        // The checkpoint of a voided step was once known.
        for (step, lost) in [(3, false), (4, true)] {
            let checkpoint = run.join(format!("checkpoints/step-0000000{step}.g1"));
            fs::create_dir_all(&checkpoint).unwrap();
            fs::write(checkpoint.join("manifest.json"), "{}").unwrap();
            let status = OfflineStatus::of(&run).unwrap();
            assert_eq!((status.checkpoint, status.lost_records), (Some(step), lost));
        }
        ledger.end(7, Some(ErrorCode::Interrupted), "SIGTERM").unwrap();
        let ending = Ending { code: Some("B6004".into()), reason: "SIGTERM".into(), at_ms: 7 };
        assert_eq!(OfflineStatus::of(&run).unwrap().ending, Some(ending));
        ledger.start(2, &Provenance::default(), 9, 0).unwrap();
        assert_eq!(OfflineStatus::of(&run).unwrap().ending, None, "that of the newest coordinator");
    }
}
