//! Opens the run directory and the checkpoint store: lock, identity, ledger, newest checkpoint, term.

use super::recorder;
use crate::{
    plan::blueprint::Blueprint,
    report::{REPORT, Report},
    selection::{self, Policy, Selection},
    site::Site,
};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_storage::checkpoint::{self, Checkpoint, LocalStore, RunRecord, StateRecord, Store};
use ballast_storage::disk::{Disk, Lock};
use ballast_storage::ledger::{self, Gap, LEDGER, Ledger, Provenance, Record};
use std::{
    fs::{File, TryLockError},
    path::{Path, PathBuf},
    sync::Arc,
};

const LOCK: &str = ".lock";

/// Whether a coordinator on this machine is using the run directory.
#[must_use]
pub fn is_taken(run_directory: &Path) -> bool {
    let lock = File::open(run_directory.join(LOCK));
    lock.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// A run directory locked by this coordinator.
pub(crate) struct RunDirectory {
    pub(crate) path: PathBuf,
    /// The directory itself as a store, for the report.
    pub(crate) files: Arc<LocalStore>,
    /// The store for checkpoints, terms, `run.json` and the adapter: `checkpoint.store`, or the directory itself.
    pub(crate) store: Arc<dyn Store>,
    pub(crate) ledger: Ledger,
    pub(crate) record: RunRecord,
    /// Step and directory of the newest intact checkpoint.
    pub(crate) checkpoint: Option<(u64, String)>,
    /// The state of this checkpoint, if the ledger has lost its records and the run continues without them.
    unrecorded: Option<StateRecord>,
    pub(crate) warnings: Vec<String>,
    /// Measured values and checkpoints.
    pub(crate) selection: Selection,
    /// Held until the coordinator ends.
    pub(crate) lock: Lock,
}

impl RunDirectory {
    /// Opens or creates the directory. With `without_proof`, the run continues from the newest complete checkpoint even
    /// if the ledger has lost records.
    ///
    /// # Errors
    /// `RunDirectoryInUse`, `CheckpointMismatch`, `CheckpointCorrupt`, `LedgerCorrupt`, `LedgerElsewhere` or `StorageFailed`.
    pub(crate) fn open(site: &Site, blueprint: &Blueprint, without_proof: bool) -> Result<Self, Failure> {
        let path = blueprint.run.run.dir.clone();
        let files = Arc::new(LocalStore::open_on(Arc::clone(&site.disk), &path)?);
        let lock = lock(&*site.disk, &path)?;
        files.clear_temporary()?;
        let store: Arc<dyn Store> = match blueprint.run.checkpoint.store.as_str() {
            "" => Arc::clone(&files) as _,
            url => checkpoint::open_store(url)?,
        };
        let mut record = blueprint.record();
        // Another store may belong to a run on another machine, which this ledger does not know.
        let anew = blueprint.run.checkpoint.store.is_empty() && untrained(&*site.disk, &path);
        // If there are checkpoints, the ledger has lost its records about them.
        let there = if anew && store.list("checkpoints")?.is_empty() {
            None
        } else {
            checkpoint::admit(&*store, &record, blueprint.run.checkpoint.resume)?
        };
        let (ledger, repair) = Ledger::open_on(Arc::clone(&site.disk), &path.join(LEDGER))?;
        let same = if without_proof { checkpoint::check_store_is_current } else { checkpoint::check_ledger_matches };
        same(&*store, ledger.term())?;
        let beyond = |state: &StateRecord| state.step > ledger.head();
        let accept = |state: &StateRecord| match ledger.knows(state.step, &state.state_sha256) {
            Err(_) if without_proof && beyond(state) => Ok(()),
            known => known,
        };
        let newest = checkpoint::newest(&*store, &blueprint.shapes, &accept);
        let (found, passed_over) = newest.map_err(|failure| way_on(&*store, blueprint, &ledger, failure))?;
        let unrecorded = found.as_ref().map(|found| &found.state).filter(|state| beyond(state)).cloned();
        let mut warnings: Vec<String> = repair.into_iter().chain(passed_over).collect();
        if let Some(there) = there {
            if there.total_steps != record.total_steps && blueprint.steps_matter() {
                warnings.push(format!(
                    "the run had {} and now has {}: learning rates from here on follow the longer schedule",
                    counted(there.total_steps, "step"),
                    record.total_steps
                ));
            }
            if there.measured_sha256.as_ref().zip(record.measured_sha256.as_ref()).is_some_and(|(old, new)| old != new)
            {
                warnings.push(format!(
                    "values up to step {} were measured with other rows or prompts of [eval] and [safety]: curves, \
                     train.keep and eval.patience still compare them with later ones",
                    ledger.head()
                ));
            }
            record.continue_from(there);
        }
        if ledger.head() > 0 && ledger.build() != record.build {
            let earlier = match ledger.build() {
                "" => "an older build".to_owned(),
                build => format!("ballast {build}"),
            };
            warnings.push(format!(
                "step {} was trained by {earlier}, the next is by ballast {}: `ballast audit` tells which build trained what",
                ledger.head(),
                record.build
            ));
        }
        let checkpoint = found.map(|c: Checkpoint| (c.state.step, c.directory));
        let measured = ledger.steps().flat_map(|step| step.measured.iter().copied());
        let mut saved = checkpoint::complete(&*store)?;
        saved.split_off(&(ledger.head() + 1));
        let selection = Selection::new(Policy::of(&blueprint.run), measured, saved);
        Ok(Self { path, files, store, ledger, record, checkpoint, unrecorded, warnings, selection, lock })
    }

    /// The report of the run, if it is complete.
    pub(crate) fn finished(&self) -> Option<Report> {
        let report: Report = serde_json::from_slice(&self.files.get(REPORT).ok()?).ok()?;
        let done =
            report.finished && report.steps == self.total_steps() && self.checkpoint_step() == Some(report.steps);
        done.then_some(report)
    }

    /// Number of steps in the whole run, or the step of its result if training ended earlier.
    pub(crate) fn total_steps(&self) -> u64 {
        self.ledger.result().map_or(self.record.total_steps, |result| result.step)
    }

    /// Refuses a run that ended below `safety.floor` without a checkpoint above it.
    ///
    /// # Errors
    /// `SafetyFloor`.
    pub(crate) fn refuse_if_unsafe(&self) -> Result<(), Failure> {
        let end = self.selection.early_end().filter(|_| self.ledger.result().is_none());
        let is_without_result = self.selection.result().is_none();
        end.and_then(|end| end.failure).filter(|_| is_without_result).map_or(Ok(()), |failure| {
            let message = format!("{}; there is no earlier checkpoint, so there is no result", failure.message);
            Err(Failure::new(failure.code, message))
        })
    }

    /// Records the result if the values measured before the last coordinator ended say that training is over.
    pub(crate) fn conclude_if_ended(&mut self, now_ms: u64) -> Result<(), Failure> {
        let Some(end) = self.selection.early_end().filter(|_| self.ledger.result().is_none()) else { return Ok(()) };
        let Some((step, directory)) = self.selection.result().map(|(step, place)| (step, place.to_owned())) else {
            // Training can go on to its next checkpoint.
            return Ok(());
        };
        self.ledger.conclude(selection::run_result(step, &end, now_ms))?;
        recorder::forget_later(&*self.store, self.ledger.term(), &directory);
        self.selection.conclude(step);
        self.checkpoint = Some((step, directory));
        Ok(())
    }

    /// Takes a new term and records it in the ledger. From here on, this coordinator owns the run.
    pub(crate) fn take(&mut self, provenance: &Provenance, samples: u64, now_ms: u64) -> Result<u64, Failure> {
        self.record.write(&*self.store)?;
        let term = checkpoint::take_term(&*self.store)?;
        self.ledger.start(term, provenance, samples, now_ms)?;
        if let Some(StateRecord { step, generation, state_sha256 }) = self.unrecorded.take() {
            let from = self.ledger.head() + 1;
            self.warnings.push(format!(
                "the records of steps {from} to {step} are lost: training continues from the checkpoint of step {step}, and nothing proves any \
                 more that every sample is trained exactly once"
            ));
            let generation = generation.split_once('.').and_then(|(e, n)| Some((e.parse().ok()?, n.parse().ok()?)));
            let generation = generation.unwrap_or_default();
            self.ledger.gap(Gap { from, to: step, generation, state_sha256, at_ms: now_ms })?;
        }
        Ok(term)
    }

    /// Step of the newest checkpoint.
    pub(crate) fn checkpoint_step(&self) -> Option<u64> {
        self.checkpoint.as_ref().map(|(step, _)| *step)
    }
}

/// Extends the error for unusable checkpoints by a way to continue, if one is complete and only the ledger is too old.
fn way_on(store: &dyn Store, blueprint: &Blueprint, ledger: &Ledger, failure: Failure) -> Failure {
    let beyond = |state: &StateRecord| if state.step > ledger.head() { Ok(()) } else { Err(String::new()) };
    match checkpoint::newest(store, &blueprint.shapes, &beyond) {
        Ok((Some(whole), _)) if failure.code == ErrorCode::CheckpointCorrupt => {
            let message = format!(
                "the ledger ends with step {}, and the only whole checkpoints are of later steps, up to {}: restore the ledger from a copy, or \
                 add --without-proof to go on from there, though nothing proves then what was trained in between",
                ledger.head(),
                whole.state.step
            );
            Failure::new(failure.code, message)
        }
        _ => failure,
    }
}

/// Whether a run started in this directory without completing a step. Then its settings may still be changed.
fn untrained(disk: &dyn Disk, path: &Path) -> bool {
    let records = ledger::read_on(disk, &path.join(LEDGER)).map_or_else(|_| Vec::new(), |(records, ..)| records);
    !records.is_empty() && !records.iter().any(|record| matches!(record, Record::Step(_)))
}

/// Locks the directory against other coordinators.
pub(crate) fn lock(disk: &dyn Disk, path: &Path) -> Result<Lock, Failure> {
    let name = path.join(LOCK);
    let locked = disk.lock(&name);
    let locked =
        locked.map_err(|e| Failure::new(ErrorCode::StorageFailed, format!("cannot lock {}: {e}", name.display())))?;
    locked.ok_or_else(|| {
        let message = format!(
            "another coordinator is running on {0}: stop it (`ballast stop {0}`), or choose another run.dir",
            path.display()
        );
        Failure::new(ErrorCode::RunDirectoryInUse, message)
    })
}
