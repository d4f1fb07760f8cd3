//! Audits a ledger on disk, and compares it with the checkpoints of its run.

use super::{Audit, Record, Unproven};
use crate::checkpoint::{LocalStore, newest_step};
use ballast_common::{ErrorCode, Failure};
use serde::Serialize;
use std::path::Path;

/// The proof from a ledger.
#[derive(Debug, Serialize)]
pub struct Proof {
    /// What its records prove.
    #[serde(flatten)]
    pub audit: Audit,
    /// Step of a checkpoint that the ledger does not know.
    unknown_checkpoint: Option<u64>,
}

impl Proof {
    /// Reads the ledger at `path`. `run` is the directory of its run, with checkpoints that the ledger should know.
    ///
    /// # Errors
    /// `LedgerCorrupt` when the records contradict each other or all are lost; `ReportUnreadable` when there are none to check.
    pub fn read(path: &Path, run: Option<&Path>) -> Result<Self, Failure> {
        if !path.is_file() {
            let message = format!("{}: there is no ledger: name the directory of a run", path.display());
            return Err(Failure::new(ErrorCode::ReportUnreadable, message));
        }
        // Read this before the ledger, because a running coordinator records a step before it saves its checkpoint.
        let checkpoint = match run {
            Some(run) => newest_step(&LocalStore::open(run)?)?,
            None => None,
        };
        let (records, _, tail) = super::read(path)?;
        let audit = super::audit(&records, tail).map_err(|unproven| {
            let (code, lost) = match (&unproven, checkpoint) {
                (Unproven::Empty, Some(step)) => (ErrorCode::LedgerCorrupt, format!("; {}", unknown(step))),
                (Unproven::Broken(_), _) => (ErrorCode::LedgerCorrupt, String::new()),
                (Unproven::Empty | Unproven::Older, _) => (ErrorCode::ReportUnreadable, String::new()),
            };
            Failure::new(code, format!("{}: {unproven}{lost}", path.display()))
        })?;
        // If the checkpoint was not used, its step has a voided record.
        let recorded =
            |step: u64| records.iter().any(|record| matches!(record, Record::Step(known) if known.step == step));
        let unknown_checkpoint = checkpoint.filter(|step| *step > audit.verified.head && !recorded(*step));
        Ok(Self { audit, unknown_checkpoint })
    }

    /// What it means that a checkpoint is not known to the ledger, if there is one.
    pub fn warning(&self) -> Option<String> {
        self.unknown_checkpoint.map(unknown)
    }
}

/// The effect of a checkpoint that is newer than the ledger.
fn unknown(step: u64) -> String {
    format!(
        "the checkpoint of step {step} is not known to the ledger, which has lost records: the next start passes over it, and where there is no \
         older one, asks for --without-proof"
    )
}
