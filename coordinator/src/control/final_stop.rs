//! Marks runs that were stopped permanently (`ballast stop --final`), so that later starts do not continue them.

use super::finish::RunOutcome;
use crate::{outputs::directory, site::Site};
use ballast_common::json;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_runfile::RunFile;
use ballast_storage::checkpoint::{LocalStore, Store, StoreError};
use ballast_storage::disk::RealDisk;
use ballast_storage::ledger::LEDGER;
use serde::{Deserialize, Serialize};
use std::{path::Path, sync::Arc};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Name of the marker file.
const STOPPED: &str = "stopped.json";

/// The marker of a run that was stopped permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalStop {
    /// Time of the request in milliseconds since 1970.
    at_ms: u64,
    /// Whether workers may still be waiting for a coordinator.
    workers_wait: bool,
}

impl FinalStop {
    /// Reads the marker in a run directory, if there is one.
    ///
    /// # Errors
    /// `StorageFailed` when it cannot be read.
    pub fn read(run_directory: &Path) -> Result<Option<Self>, Failure> {
        if run_directory.is_dir() { read(&LocalStore::open(run_directory)?) } else { Ok(None) }
    }

    /// Stops a run permanently while no coordinator is running.
    ///
    /// # Errors
    /// `ReportUnreadable` when this is not a run directory, `RunDirectoryInUse` when a coordinator is running,
    /// `StorageFailed` when the marker cannot be written.
    pub fn write(run_directory: &Path) -> Result<Self, Failure> {
        if !run_directory.join(LEDGER).is_file() {
            let message = format!("{} is not the directory of a run", run_directory.display());
            return Err(Failure::new(ErrorCode::ReportUnreadable, message));
        }
        let _lock = directory::lock(&RealDisk, run_directory)?;
        make(&LocalStore::open(run_directory)?, Site::default().now_ms())
    }

    /// Removes the marker, so that the run can continue.
    ///
    /// # Errors
    /// `StorageFailed` when it cannot be removed.
    pub fn remove(run_directory: &Path) -> Result<(), Failure> {
        if run_directory.is_dir() { Ok(LocalStore::open(run_directory)?.delete(STOPPED)?) } else { Ok(()) }
    }

    /// The outcome of starting such a run.
    #[must_use]
    pub fn outcome(&self, run: &RunFile) -> RunOutcome {
        let seconds = i64::try_from(self.at_ms / 1000).unwrap_or(i64::MAX);
        let at = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|at| at.format(&Rfc3339).ok());
        let reason = format!(
            "run {:?} in {} was stopped for good at {}: add --resume to continue it",
            run.run.name,
            run.run.dir.display(),
            at.as_deref().unwrap_or("an unknown time")
        );
        RunOutcome {
            exit_code: exit::DONE,
            reason,
            failure: None,
            adapter: None,
            report: None,
            checkpoint: None,
            missed: if self.workers_wait { run.cluster.workers as usize } else { 0 },
        }
    }
}

/// Reads the marker, if there is one. An unreadable marker counts too.
pub(crate) fn read(files: &LocalStore) -> Result<Option<FinalStop>, Failure> {
    match files.get(STOPPED) {
        Ok(bytes) => {
            let unknown = FinalStop { at_ms: u64::MAX, workers_wait: true };
            Ok(Some(serde_json::from_slice(&bytes).unwrap_or(unknown)))
        }
        Err(StoreError::NotFound(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Writes the marker, unless it exists.
fn make(files: &LocalStore, at_ms: u64) -> Result<FinalStop, Failure> {
    if let Some(stopped) = read(files)? {
        return Ok(stopped);
    }
    let stopped = FinalStop { at_ms, workers_wait: true };
    files.put(STOPPED, &json::file(&stopped))?;
    Ok(stopped)
}

/// Updates the marker when a coordinator ends: a complete run needs none, and if all workers know about the stop, none
/// is waiting.
pub(crate) fn update_at_end(files: &LocalStore, complete: bool, missed: usize) -> Result<(), Failure> {
    match read(files)? {
        Some(_) if complete => Ok(files.delete(STOPPED)?),
        Some(stopped) if missed == 0 => {
            Ok(files.put(STOPPED, &json::file(&FinalStop { workers_wait: false, ..stopped }))?)
        }
        _ => Ok(()),
    }
}

/// Writes the marker while a coordinator is running.
pub(crate) struct StopMarker {
    pub(crate) files: Arc<LocalStore>,
    pub(crate) site: Site,
}

impl StopMarker {
    /// After this returns, no later start continues the run.
    pub(crate) async fn make(&self) -> Result<(), Failure> {
        let (files, now_ms) = (Arc::clone(&self.files), self.site.now_ms());
        self.site.blocking.run(move || make(&files, now_ms).map(drop)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_heeded_until_it_is_lifted_or_the_run_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        let run = directory.path();
        assert_eq!(FinalStop::write(run).unwrap_err().code, ErrorCode::ReportUnreadable);
        std::fs::write(run.join(LEDGER), "").unwrap();
        assert_eq!(FinalStop::read(run).unwrap(), None);
        let stopped = FinalStop::write(run).unwrap();
        assert_eq!(FinalStop::write(run).unwrap(), stopped, "the first time counts");
        assert_eq!(FinalStop::read(run).unwrap(), Some(stopped));
        FinalStop::remove(run).unwrap();
        assert_eq!(FinalStop::read(run).unwrap(), None);
        FinalStop::remove(run).unwrap();

        std::fs::write(run.join(STOPPED), "half").unwrap();
        assert!(FinalStop::read(run).unwrap().unwrap().outcome(&RunFile::default()).reason.contains("unknown time"));
        update_at_end(&LocalStore::open(run).unwrap(), true, 0).unwrap();
        assert_eq!(FinalStop::read(run).unwrap(), None);
    }

    #[test]
    fn who_starts_the_run_is_told_when_it_was_stopped_and_how_to_go_on() {
        let mut run = RunFile::default();
        (run.run.name, run.run.dir) = ("demo".into(), "runs/demo".into());
        let stopped = FinalStop { at_ms: 1_700_000_000_500, workers_wait: false };
        let outcome = stopped.outcome(&run);
        let expected =
            "run \"demo\" in runs/demo was stopped for good at 2023-11-14T22:13:20Z: add --resume to continue it";
        assert_eq!((outcome.exit_code, &*outcome.reason, outcome.missed), (0, expected, 0));
    }
}
