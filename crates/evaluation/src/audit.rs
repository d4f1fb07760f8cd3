//! Checks the ledger of a run, and a safety card against the disk.

use crate::card;
use ballast_common::{ErrorCode, Failure, counted};
use ballast_launch::Reporter;
use ballast_safety::card::{CARD, Check};
use ballast_storage::ledger::{LEDGER, Proof};
use std::path::{Path, PathBuf};

/// What an audit has found.
pub struct Findings {
    /// What the ledger proves. An evaluation has no ledger of its own, and neither has an adapter that was copied.
    pub proof: Option<Proof>,
    /// The file of the card, if there is one, and how each of its entries compares with the disk.
    pub card: Option<(PathBuf, Vec<Check>)>,
    ledger: PathBuf,
}

impl Findings {
    /// Audits a run directory, its ledger, or the directory of an evaluation. `card` replaces the card in that directory.
    ///
    /// # Errors
    /// When ledger or card cannot be read, or the ledger contradicts itself.
    pub fn of(named: &Path, card: Option<&Path>, reporter: &dyn Reporter) -> Result<Self, Failure> {
        if card.is_some() && !named.exists() {
            let message =
                format!("{}: there is no such directory: name the run or adapter that is released", named.display());
            return Err(Failure::new(ErrorCode::ReportUnreadable, message));
        }
        let directory = named.is_dir().then_some(named);
        let ledger = directory.map_or_else(|| named.to_owned(), |run| run.join(LEDGER));
        let (file, run) = match card {
            // A ledger may be named instead of its run.
            Some(file) => (Some(file.to_owned()), if named.is_file() { named.parent() } else { Some(named) }),
            None => (Some(named.join(CARD)).filter(|card| card.is_file()), None),
        };
        let card = file.as_deref().map(card::read).transpose()?;
        let proof = (card.is_none() || ledger.is_file()).then(|| Proof::read(&ledger, directory)).transpose()?;
        let checks = file.as_ref().zip(card).map(|(file, card)| card::check(file, &card, run, reporter));
        Ok(Self { proof, card: file.zip(checks), ledger })
    }

    /// Succeeds if the proof is complete and the card matches. `allow_missing` accepts entries that are not on this machine.
    ///
    /// # Errors
    /// `LedgerCorrupt`; `CardMismatch`.
    pub fn conclude(&self, allow_missing: bool) -> Result<(), Failure> {
        if let Some(steps @ 1..) = self.proof.as_ref().map(|proof| proof.audit.verified.unrecorded) {
            let message = format!("{}: the records of {} are lost", self.ledger.display(), counted(steps, "step"));
            return Err(Failure::new(ErrorCode::LedgerCorrupt, message));
        }
        self.card.as_ref().map_or(Ok(()), |(file, checks)| card::conclude(file, checks, allow_missing))
    }
}
