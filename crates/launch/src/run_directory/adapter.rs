//! Finds the adapter of a run, a checkpoint or a directory.

use crate::Reporter;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::report::Report;
use ballast_storage::checkpoint::{ADAPTER_CONFIG, LocalStore, RUN_FILE, newest_directory};
use ballast_storage::ledger::{self, LEDGER, Record};
use std::path::{Path, PathBuf};

/// The directory of the adapter that `named` stands for: a run, a checkpoint, or the directory itself.
pub(crate) fn adapter_directory(named: &Path) -> Result<PathBuf, Failure> {
    if named.join(RUN_FILE).is_file() {
        adapter_of_run(named)
    } else if named.join(ADAPTER_CONFIG).is_file() {
        Ok(named.to_owned())
    } else {
        let message = format!("{} is no run and holds no {ADAPTER_CONFIG}", named.display());
        Err(Failure::new(ErrorCode::AdapterUnusable, message))
    }
}

/// The directory of the adapter of a run, a checkpoint or a directory, with a warning if it is not the result of the run.
pub fn adapter_with_warning(named: &Path, reporter: &dyn Reporter) -> Result<PathBuf, Failure> {
    let directory = adapter_directory(named)?;
    if directory != named && !directory.ends_with("adapter") {
        let (run, checkpoint) = (named.display(), directory.display());
        reporter.warn(&format!("{run} is not complete, so its newest checkpoint is used: {checkpoint}"));
    } else if directory.ends_with("adapter") && directory.parent().is_some_and(was_continued) {
        reporter.warn(&format!("the run has trained more steps since it wrote {}", directory.display()));
    }
    Ok(directory)
}

/// The final adapter of a run, or the newest checkpoint.
fn adapter_of_run(directory: &Path) -> Result<PathBuf, Failure> {
    let adapter = directory.join("adapter");
    if adapter.join(ADAPTER_CONFIG).is_file() && !was_continued(directory) {
        return Ok(adapter);
    }
    // The newest checkpoint may be the one for which the run ended.
    if Report::read(directory).is_ok_and(|report| report.error_code.as_deref() == Some(ErrorCode::SafetyFloor.as_str()))
    {
        let message = format!(
            "{} has no result, because the model refused too little: to evaluate a checkpoint, name its directory",
            directory.display()
        );
        return Err(Failure::new(ErrorCode::SafetyFloor, message));
    }
    let newest = LocalStore::open(directory).and_then(|store| newest_directory(&store))?;
    let newest = newest.ok_or_else(|| {
        let message = format!("{} holds no adapter and no checkpoint yet", directory.display());
        Failure::new(ErrorCode::ReportUnreadable, message)
    })?;
    Ok(directory.join(newest))
}

/// Whether a run has trained more steps since it last wrote an adapter.
pub fn was_continued(run: &Path) -> bool {
    ledger::read(&run.join(LEDGER)).is_ok_and(|(records, ..)| steps_after_result(&records))
}

fn steps_after_result(records: &[Record]) -> bool {
    let result =
        records.iter().rposition(|record| matches!(record, Record::End { code: None, .. } | Record::Result(_)));
    result.is_some_and(|result| records[result..].iter().any(|record| matches!(record, Record::Step(_))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_storage::ledger::{SampleSet, StepRecord};

    #[test]
    fn steps_after_the_end_of_a_run_outdate_its_adapter() {
        let step = || {
            Record::Step(StepRecord {
                step: 1,
                data_epoch: 0,
                generation: (1, 1),
                samples: SampleSet::default(),
                loss: 1.0,
                loss_tokens: 1,
                tokens: 1,
                state_sha256: String::new(),
                at_ms: 0,
                skipped: None,
                measured: Vec::new(),
                streams: Vec::new(),
            })
        };
        let end = |code: Option<&str>| Record::End { at_ms: 0, code: code.map(Into::into), reason: String::new() };
        let records = [step(), end(None), step(), end(Some("B6001")), step(), end(None)];
        assert_eq!(
            [1, 2, 3, 4, 6].map(|count| steps_after_result(&records[..count])),
            [false, false, true, true, false]
        );
    }
}
