//! The ledger's file.

use super::{
    Gap, Provenance, Record, RunResult, StepRecord, Tail, Verified,
    lines::{encode, read_on},
    verify,
};
use crate::disk::{self, Disk, DiskFile, RealDisk};
use ballast_common::{Coded, ErrorCode, Failure};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Errors of a ledger.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// The file cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A line other than the last is damaged, or records contradict each other.
    #[error("{}, line {line}: {problem}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Number of the line, counted from 1.
        line: usize,
        /// What is wrong with it.
        problem: String,
    },
    /// The records do not prove that every sample was trained exactly once per epoch.
    #[error("{}: {problem}", path.display())]
    Broken {
        /// The file.
        path: PathBuf,
        /// The first broken rule.
        problem: String,
    },
    /// A repeated step led to another state.
    #[error(
        "redoing step {step} led to state {found}, but it was {recorded} when it was first trained: a machine computes wrongly"
    )]
    Diverged {
        /// The step.
        step: u64,
        /// The new state hash, and why the step was skipped if it was.
        found: String,
        /// The same from the voided record.
        recorded: String,
    },
    /// A step that does not follow the newest one.
    #[error("step {step} cannot follow step {head}")]
    OutOfOrder {
        /// The new step.
        step: u64,
        /// The newest step.
        head: u64,
    },
}

impl Coded for LedgerError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Io { .. } => ErrorCode::StorageFailed,
            Self::Corrupt { .. } | Self::Broken { .. } => ErrorCode::LedgerCorrupt,
            Self::Diverged { .. } => ErrorCode::StateDiverged,
            Self::OutOfOrder { .. } => ErrorCode::Internal,
        }
    }
}

impl From<LedgerError> for Failure {
    fn from(error: LedgerError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// The ledger of one run, open for appending.
#[derive(Debug)]
pub struct Ledger {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    /// Length of all complete lines in bytes.
    length: u64,
    /// Valid steps, by number.
    lineage: BTreeMap<u64, Entry>,
    /// Valid steps without records, by the last step of each gap.
    gaps: BTreeMap<u64, Gap>,
    /// Voided steps, by number; the newest record of each.
    voided: BTreeMap<u64, Entry>,
    provenance: Arc<Provenance>,
    result: Option<RunResult>,
    term: u64,
    last_generation: u64,
}

#[derive(Debug)]
struct Entry {
    record: StepRecord,
    /// What the step was trained with.
    provenance: Arc<Provenance>,
}

impl Ledger {
    /// Opens the ledger, or creates it. An incomplete last line, which a coordinator leaves that dies while writing, is
    /// removed; the second value then says so.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn open(path: &Path) -> Result<(Self, Option<String>), LedgerError> {
        Self::open_on(Arc::new(RealDisk), path)
    }

    /// [`Self::open`] on the given disk.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn open_on(disk: Arc<dyn Disk>, path: &Path) -> Result<(Self, Option<String>), LedgerError> {
        let failed = |source| LedgerError::Io { path: path.to_owned(), source };
        let (records, whole, tail) = read_on(&*disk, path)?;
        let mut file = disk.append(path).map_err(failed)?;
        let repair = if tail != Tail::Whole {
            file.truncate(whole).and_then(|()| file.sync()).map_err(failed)?;
            Some(format!("{}: cut off a torn last line after {} records", path.display(), records.len()))
        } else {
            None
        };
        disk.sync_directory(disk::parent(path)).map_err(failed)?;
        let mut ledger = Self {
            disk,
            path: path.to_owned(),
            file,
            length: whole,
            lineage: BTreeMap::new(),
            gaps: BTreeMap::new(),
            voided: BTreeMap::new(),
            provenance: Arc::default(),
            result: None,
            term: 0,
            last_generation: 0,
        };
        for (index, record) in records.into_iter().enumerate() {
            ledger.apply(record).map_err(|e| LedgerError::Corrupt {
                path: path.to_owned(),
                line: index + 1,
                problem: e.to_string(),
            })?;
        }
        Ok((ledger, repair))
    }

    /// The newest valid step; 0 when there is none.
    #[must_use]
    pub fn head(&self) -> u64 {
        let recorded = self.lineage.last_key_value().map_or(0, |(step, _)| *step);
        self.gaps.last_key_value().map_or(recorded, |(to, _)| recorded.max(*to))
    }

    /// The generation that trained the newest valid step: coordinator's term and number.
    #[must_use]
    pub fn head_generation(&self) -> Option<(u64, u64)> {
        let head = self.head();
        let of_gap = || self.gaps.get(&head).map(|gap| gap.generation);
        self.lineage.get(&head).map(|entry| entry.record.generation).or_else(of_gap)
    }

    /// Checks that a valid step led to this training state.
    ///
    /// # Errors
    /// Why not.
    pub fn knows(&self, step: u64, state_sha256: &str) -> Result<(), String> {
        let of_gap = || self.gaps.get(&step).map(|gap| &gap.state_sha256);
        match self.lineage.get(&step).map(|entry| &entry.record.state_sha256).or_else(of_gap) {
            Some(known) if known == state_sha256 => Ok(()),
            Some(_) => Err("the ledger holds another state of this step".to_owned()),
            None => Err("the ledger does not hold this step".to_owned()),
        }
    }

    /// All valid steps that have a record, in order.
    pub fn steps(&self) -> impl Iterator<Item = &StepRecord> {
        self.lineage.values().map(|entry| &entry.record)
    }

    /// State hashes of all valid steps.
    ///
    /// # Errors
    /// [`LedgerError::Broken`] when one cannot be decoded.
    pub fn hashes(&self) -> Result<BTreeMap<u64, Vec<u8>>, LedgerError> {
        let decode = |(step, state_sha256): (u64, &String)| {
            let problem = |e| format!("step {step}: state hash: {e}");
            let hash = hex::decode(state_sha256).map_err(problem);
            hash.map(|hash| (step, hash)).map_err(|problem| LedgerError::Broken { path: self.path.clone(), problem })
        };
        let of_gaps = self.gaps.values().map(|gap| (gap.to, &gap.state_sha256));
        self.steps().map(|step| (step.step, &step.state_sha256)).chain(of_gaps).map(decode).collect()
    }

    /// Number of the newest generation that committed a step.
    #[must_use]
    pub fn last_generation(&self) -> u64 {
        self.last_generation
    }

    /// Build of the newest coordinator; empty when there is none, or it was of an older version.
    #[must_use]
    pub fn build(&self) -> &str {
        &self.provenance.build
    }

    /// The result of the run, if training ended with an earlier state than its last one.
    #[must_use]
    pub fn result(&self) -> Option<&RunResult> {
        self.result.as_ref()
    }

    /// Term of the newest coordinator; 0 when there is none.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Reads the file again and proves that each of `samples` samples was trained exactly once per epoch.
    ///
    /// # Errors
    /// [`LedgerError::Broken`] when the proof fails; another one when the file cannot be read.
    pub fn verify(&self, samples: u64) -> Result<Verified, LedgerError> {
        let (records, ..) = read_on(&*self.disk, &self.path)?;
        verify(&records, samples).map_err(|problem| LedgerError::Broken { path: self.path.clone(), problem })
    }

    /// Records that a coordinator takes over. `samples` is the size of the prepared set.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn start(&mut self, term: u64, provenance: &Provenance, samples: u64, at_ms: u64) -> Result<(), LedgerError> {
        let Provenance { recipe, build } = provenance.clone();
        self.append(Record::Start { term, recipe, samples, at_ms, build })
    }

    /// Records that the steps after `to` are void, because no worker has the newest state any more.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn rewind(&mut self, to: u64) -> Result<(), LedgerError> {
        self.append(Record::Rewind { to })
    }

    /// Records that training has ended, and which state is its result. Later steps are void.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn conclude(&mut self, result: RunResult) -> Result<(), LedgerError> {
        self.append(Record::Result(result))
    }

    /// Records that training continues from a checkpoint although the records of its step and those before it are lost.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn gap(&mut self, gap: Gap) -> Result<(), LedgerError> {
        self.append(Record::Gap(gap))
    }

    /// Records that a worker delayed the others.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn slow(
        &mut self,
        at_ms: u64,
        step: u64,
        worker: String,
        ratio: f64,
        drained: bool,
    ) -> Result<(), LedgerError> {
        self.append(Record::Slow { at_ms, step, worker, ratio, drained })
    }

    /// Records how a coordinator ended.
    ///
    /// # Errors
    /// [`LedgerError`]
    pub fn end(&mut self, at_ms: u64, code: Option<ErrorCode>, reason: &str) -> Result<(), LedgerError> {
        let code = code.map(|code| code.as_str().to_owned());
        self.append(Record::End { at_ms, code, reason: reason.to_owned() })
    }

    /// Commits a step. It is durable when this returns.
    ///
    /// # Errors
    /// [`LedgerError::Diverged`] when the step was trained before with the same [`Provenance`] and led to another
    /// state.
    pub fn commit(&mut self, record: StepRecord) -> Result<(), LedgerError> {
        self.append(Record::Step(record))
    }

    fn append(&mut self, record: Record) -> Result<(), LedgerError> {
        let line = encode(&record);
        let step = if let Record::Step(step) = &record { Some(step.step) } else { None };
        self.apply(record)?;
        if let Err(source) = self.file.write_all(line.as_bytes()).and_then(|()| self.file.sync()) {
            // Remove the incomplete line, so that later records (such as the end of the run) stay readable. If that
            // fails, the next start removes it.
            let _ = self.file.truncate(self.length);
            step.and_then(|step| self.lineage.remove(&step));
            return Err(LedgerError::Io { path: self.path.clone(), source });
        }
        self.length += line.len() as u64;
        Ok(())
    }

    fn void_after(&mut self, step: u64) {
        let void = self.lineage.split_off(&step.saturating_add(1));
        self.voided.extend(void);
        self.gaps.split_off(&step.saturating_add(1));
    }

    /// Updates the state by one record. Refuses records that contradict earlier ones.
    fn apply(&mut self, record: Record) -> Result<(), LedgerError> {
        match record {
            Record::Start { term, recipe, build, .. } => {
                (self.term, self.provenance) = (term, Arc::new(Provenance { recipe, build }));
            }
            Record::End { .. } | Record::Slow { .. } => {}
            Record::Rewind { to } => self.void_after(to),
            Record::Result(result) => {
                self.void_after(result.step);
                self.result = Some(result);
            }
            Record::Gap(gap) => {
                let head = self.head();
                if gap.from != head + 1 || gap.to < gap.from {
                    return Err(LedgerError::OutOfOrder { step: gap.from, head });
                }
                self.last_generation = self.last_generation.max(gap.generation.1);
                self.gaps.insert(gap.to, gap);
            }
            Record::Step(record) => {
                let head = self.head();
                if record.step != head + 1 {
                    return Err(LedgerError::OutOfOrder { step: record.step, head });
                }
                if let Some(void) = self.voided.get(&record.step)
                    && void.provenance.must_match(&self.provenance)
                    && void.record.outcome() != record.outcome()
                {
                    let (found, recorded) = (record.outcome(), void.record.outcome());
                    return Err(LedgerError::Diverged { step: record.step, found, recorded });
                }
                self.last_generation = self.last_generation.max(record.generation.1);
                self.lineage.insert(record.step, Entry { record, provenance: Arc::clone(&self.provenance) });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Measured, SampleSet, Skipped},
        *,
    };

    fn step(step: u64, state: u8) -> StepRecord {
        StepRecord {
            step,
            data_epoch: 0,
            generation: (1, step),
            samples: SampleSet::new([step as u32]).unwrap(),
            loss: 0.1 + step as f64,
            loss_tokens: 3,
            tokens: 4,
            state_sha256: hex::encode([state; 32]),
            at_ms: 1000 * step,
            skipped: None,
            measured: Vec::new(),
            streams: Vec::new(),
        }
    }

    fn provenance(recipe: &str, build: &str) -> Provenance {
        Provenance { recipe: recipe.into(), build: build.into() }
    }

    fn ledger(path: &Path) -> Ledger {
        Ledger::open(path).unwrap().0
    }

    #[test]
    fn what_was_committed_reads_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ledger");
        let mut written = ledger(&path);
        written.start(1, &provenance("r", "b"), 4, 7).unwrap();
        for n in 1..=3 {
            written.commit(step(n, n as u8)).unwrap();
        }
        let read_back = ledger(&path);
        assert_eq!((read_back.head(), read_back.last_generation()), (3, 3));
        assert_eq!(read_back.steps().cloned().collect::<Vec<_>>(), [step(1, 1), step(2, 2), step(3, 3)]);
        // Other tools can read every line as plain JSON.
        for line in std::fs::read_to_string(&path).unwrap().lines() {
            assert!(serde_json::from_str::<serde_json::Value>(line).unwrap()["crc32"].is_string());
        }
    }

    #[test]
    fn training_goes_on_after_steps_without_records() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ledger");
        let mut written = ledger(&path);
        written.start(1, &provenance("r", "b"), 9, 7).unwrap();
        written.commit(step(1, 1)).unwrap();
        let gap = Gap { from: 2, to: 5, generation: (1, 4), state_sha256: hex::encode([5; 32]), at_ms: 8 };
        assert!(written.gap(Gap { from: 3, ..gap.clone() }).is_err(), "not the next step");
        written.gap(gap).unwrap();
        assert!(written.commit(step(2, 2)).is_err());
        for mut again in [written, ledger(&path)] {
            assert_eq!((again.head(), again.head_generation(), again.last_generation()), (5, Some((1, 4)), 4));
            assert_eq!(again.knows(5, &hex::encode([5; 32])), Ok(()));
            assert!(again.knows(4, "").unwrap_err().contains("does not hold") && again.knows(5, "").is_err());
            assert_eq!(again.hashes().unwrap().into_keys().collect::<Vec<_>>(), [1, 5]);
            assert_eq!(again.verify(9).unwrap().unrecorded, 4);
            // Going back to a step before the gap makes all records complete again.
            again.rewind(1).unwrap();
            assert_eq!((again.head(), again.verify(9).unwrap().unrecorded), (1, 0));
            again
                .gap(Gap { from: 2, to: 5, generation: (1, 4), state_sha256: hex::encode([5; 32]), at_ms: 8 })
                .unwrap();
        }
    }

    #[test]
    fn an_earlier_state_can_be_the_result() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ledger");
        let mut written = ledger(&path);
        written.start(1, &provenance("r", "b"), 9, 7).unwrap();
        let measured = vec![Measured { step: 2, heldout_loss: Some(0.5), ..Measured::default() }];
        written.commit(step(1, 1)).unwrap();
        written.commit(StepRecord { measured: measured.clone(), ..step(2, 2) }).unwrap();
        written.commit(step(3, 3)).unwrap();
        let result = RunResult { step: 2, reason: "lowest loss".into(), code: None, at_ms: 8 };
        written.conclude(result.clone()).unwrap();
        let read_back = ledger(&path);
        assert_eq!((read_back.head(), read_back.result()), (2, Some(&result)));
        assert_eq!(read_back.steps().last().unwrap().measured, measured);
        assert_eq!(read_back.verify(9).unwrap().redone, 0, "nothing is repeated");
    }

    #[test]
    fn steps_come_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let mut ledger = ledger(&directory.path().join("ledger"));
        assert!(matches!(ledger.commit(step(2, 0)), Err(LedgerError::OutOfOrder { step: 2, head: 0 })));
        ledger.commit(step(1, 0)).unwrap();
        assert!(ledger.commit(step(1, 0)).is_err());
    }

    #[test]
    fn a_torn_tail_is_cut_off() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ledger");
        let mut ledger = ledger(&path);
        ledger.commit(step(1, 1)).unwrap();
        let whole = std::fs::read(&path).unwrap();
        ledger.commit(step(2, 2)).unwrap();
        let both = std::fs::read(&path).unwrap();
        for length in (whole.len() + 1..both.len()).step_by(6).chain([both.len() - 1]) {
            std::fs::write(&path, &both[..length]).unwrap();
            let (reopened, repair) = Ledger::open(&path).unwrap();
            assert_eq!(reopened.head(), 1);
            assert!(repair.is_some());
            assert_eq!(std::fs::read(&path).unwrap(), whole);
        }
    }

    #[test]
    fn damage_before_the_last_line_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ledger");
        let mut ledger = ledger(&path);
        ledger.commit(step(1, 1)).unwrap();
        ledger.commit(step(2, 2)).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let error = Ledger::open(&path).unwrap_err();
        assert_eq!(error.code(), ErrorCode::LedgerCorrupt);
        assert!(error.to_string().contains("line 1"), "{error}");
    }

    #[test]
    fn a_redone_step_must_reproduce_its_voided_record() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ledger");
        let mut first = ledger(&path);
        first.start(1, &provenance("r", "b"), 4, 7).unwrap();
        for n in 1..=3 {
            first.commit(step(n, n as u8)).unwrap();
        }
        drop(first);
        let mut second = ledger(&path);
        second.start(2, &provenance("r", "b"), 4, 7).unwrap();
        second.rewind(1).unwrap();
        assert_eq!(second.head(), 1);
        second.commit(step(2, 2)).unwrap();
        let error = second.commit(step(3, 9)).unwrap_err();
        assert_eq!(error.code(), ErrorCode::StateDiverged);
        assert_eq!(second.head(), 2);
        let skipped = Some(Skipped { loss: SampleSet::new([3]).unwrap(), ..Skipped::default() });
        let error = second.commit(StepRecord { skipped, ..step(3, 3) }).unwrap_err();
        assert!(error.to_string().contains("(skipped: loss not finite"), "{error}");
        drop(second);
        // With another recipe (more steps, hence other learning rates) the state need not be reproduced.
        let mut third = ledger(&path);
        third.start(3, &provenance("other", "b"), 4, 7).unwrap();
        third.rewind(2).unwrap();
        third.commit(step(3, 9)).unwrap();
        drop(third);
        // Another build need not reproduce the state either; the same build must.
        let mut fourth = ledger(&path);
        fourth.start(4, &provenance("other", "c"), 4, 7).unwrap();
        fourth.rewind(2).unwrap();
        fourth.commit(step(3, 8)).unwrap();
        fourth.rewind(2).unwrap();
        assert_eq!(fourth.commit(step(3, 9)).unwrap_err().code(), ErrorCode::StateDiverged);
    }
}
