//! `safety-card.json`: written by `ballast evaluate` and by runs, checked by `ballast audit`.

mod check;
mod write;

pub(crate) use check::{check, conclude};
pub(crate) use write::{measurements, provenance};

use ballast_common::{ErrorCode, Failure};
use ballast_safety::card::{Card, LedgerHead};
use ballast_storage::checkpoint::{RUN_FILE, RunRecord};
use ballast_storage::ledger::{self, LEDGER, Record, RunResult};
use std::collections::BTreeMap;
use std::path::Path;

/// Reads a card.
pub(crate) fn read(file: &Path) -> Result<Card, Failure> {
    let failed = |reason: String| Failure::new(ErrorCode::ReportUnreadable, format!("{}: {reason}", file.display()));
    let bytes = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
    Card::read(&bytes).map_err(failed)
}

fn run_record(run: &Path) -> Result<RunRecord, String> {
    let file = run.join(RUN_FILE);
    let failed = |reason: String| format!("{}: {reason}", file.display());
    let bytes = std::fs::read(&file).map_err(|error| failed(error.to_string()))?;
    serde_json::from_slice(&bytes).map_err(|error| failed(error.to_string()))
}

/// The newest valid step in the ledger of a run.
fn ledger_head(run: &Path) -> Result<LedgerHead, String> {
    let (records, _, _) = ledger::read(&run.join(LEDGER)).map_err(|error| error.to_string())?;
    newest(&records).ok_or_else(|| format!("{}: no step is recorded", run.join(LEDGER).display()))
}

fn newest(records: &[Record]) -> Option<LedgerHead> {
    let mut states: BTreeMap<u64, &str> = BTreeMap::new();
    for record in records {
        match record {
            Record::Step(step) => drop(states.insert(step.step, &step.state_sha256)),
            Record::Gap(gap) => drop(states.insert(gap.to, &gap.state_sha256)),
            Record::Rewind { to } | Record::Result(RunResult { step: to, .. }) => {
                drop(states.split_off(&to.saturating_add(1)))
            }
            Record::Start { .. } | Record::End { .. } | Record::Slow { .. } => {}
        }
    }
    states.last_key_value().map(|(step, state)| LedgerHead { step: *step, state_sha256: (*state).to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_storage::ledger::{SampleSet, StepRecord};

    #[test]
    fn the_head_is_the_newest_step_that_counts() {
        let step = |step: u64, state: &str| {
            Record::Step(StepRecord {
                step,
                data_epoch: 0,
                generation: (1, 1),
                samples: SampleSet::default(),
                loss: 1.0,
                loss_tokens: 1,
                tokens: 1,
                state_sha256: state.into(),
                at_ms: 0,
                skipped: None,
                measured: Vec::new(),
                streams: Vec::new(),
            })
        };
        let records = [step(1, "a"), step(2, "b"), step(3, "c"), Record::Rewind { to: 1 }, step(2, "d")];
        let head = |count: usize| newest(&records[..count]).map(|head| (head.step, head.state_sha256));
        assert_eq!([0, 3, 4, 5].map(head), [None, Some((3, "c".into())), Some((1, "a".into())), Some((2, "d".into()))]);
    }
}
