//! Proves from the records of the ledger that every sample was trained exactly once per epoch.

use super::{Gap, Record, SampleSet, StepRecord};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Result of the proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// Newest valid step.
    pub head: u64,
    /// Number of complete epochs.
    pub complete_epochs: u64,
    /// Number of samples trained in the last, incomplete epoch.
    pub in_progress: u64,
    /// Number of steps that were voided and had to be repeated.
    pub redone: u64,
    /// Number of steps whose update was not applied because a loss or gradient was not finite.
    #[serde(default)]
    pub skipped: u64,
    /// Number of samples in these skipped steps, over all epochs.
    #[serde(default)]
    pub passed_over: u64,
    /// Number of valid steps whose records are lost. Nothing is proven about them and their epochs.
    #[serde(default)]
    pub unrecorded: u64,
    /// The proofs of other streams than the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<StreamProof>,
}

/// Result of the proof for one stream, which has epochs of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamProof {
    /// Name of the stream.
    pub stream: String,
    /// Number of its samples.
    pub samples: u64,
    /// Number of complete epochs.
    pub complete_epochs: u64,
    /// Number of samples trained in the last, incomplete epoch.
    pub in_progress: u64,
}

/// Checks the records against the number of samples in the prepared set. Among the valid steps, skipped ones included,
/// steps must be consecutive, generations and epochs must not decrease, no sample may occur twice in an epoch, and none
/// may be missing from an epoch before the last.
///
/// # Errors
/// The first broken rule.
pub fn verify(records: &[Record], samples: u64) -> Result<Verified, String> {
    let mut lineage: BTreeMap<u64, &StepRecord> = BTreeMap::new();
    let mut gaps: BTreeMap<u64, &Gap> = BTreeMap::new();
    let head = |lineage: &BTreeMap<u64, &StepRecord>, gaps: &BTreeMap<u64, &Gap>| {
        let recorded = lineage.last_key_value().map_or(0, |(head, _)| *head);
        gaps.last_key_value().map_or(recorded, |(to, _)| recorded.max(*to))
    };
    let mut term = 0;
    let mut redone = 0;
    for record in records {
        match record {
            Record::Start { term: next, .. } if *next <= term => {
                return Err(format!("coordinator term {next} follows {term}"));
            }
            Record::Start { term: next, .. } => term = *next,
            Record::End { .. } | Record::Slow { .. } => {}
            Record::Rewind { to } => {
                redone += lineage.split_off(&to.saturating_add(1)).len() as u64;
                gaps.split_off(&to.saturating_add(1));
            }
            Record::Result(result) => {
                lineage.split_off(&result.step.saturating_add(1));
                gaps.split_off(&result.step.saturating_add(1));
            }
            Record::Gap(gap) => {
                let head = head(&lineage, &gaps);
                if gap.from != head + 1 || gap.to < gap.from {
                    return Err(format!("a gap from step {} follows step {head}", gap.from));
                }
                gaps.insert(gap.to, gap);
            }
            Record::Step(step) => {
                let head = head(&lineage, &gaps);
                if step.step != head + 1 {
                    return Err(format!("step {} follows step {head}", step.step));
                }
                // The step may come from an earlier coordinator: its workers had applied it and reported it to the next
                // one.
                if step.generation.0 > term {
                    return Err(format!(
                        "step {} is of coordinator term {}, recorded in {term}",
                        step.step, step.generation.0
                    ));
                }
                if lineage.values().next_back().is_some_and(|previous| previous.generation > step.generation) {
                    return Err(format!("step {} is of an older generation than the step before it", step.step));
                }
                lineage.insert(step.step, step);
            }
        }
    }
    let skipped = || lineage.values().filter(|step| step.skipped.is_some());
    let streams = other_streams(&lineage)?;
    let task =
        lineage.values().map(|step| Trained { step: step.step, data_epoch: step.data_epoch, samples: &step.samples });
    exactly_once(task, samples).map(|(complete_epochs, in_progress)| Verified {
        head: head(&lineage, &gaps),
        complete_epochs,
        in_progress,
        redone,
        skipped: skipped().count() as u64,
        passed_over: skipped().map(|step| step.samples.len() as u64).sum(),
        unrecorded: gaps.values().map(|gap| gap.to - gap.from + 1).sum(),
        streams,
    })
}

/// The samples of one stream in one step.
struct Trained<'a> {
    step: u64,
    data_epoch: u64,
    samples: &'a SampleSet,
}

/// Proves the streams beside the task. Each must be in every step, with the same number of samples.
fn other_streams(lineage: &BTreeMap<u64, &StepRecord>) -> Result<Vec<StreamProof>, String> {
    let mut streams: BTreeMap<(&str, u64), Vec<Trained<'_>>> = BTreeMap::new();
    for step in lineage.values() {
        for part in &step.streams {
            let trained = Trained { step: step.step, data_epoch: part.epoch, samples: &part.samples };
            streams.entry((&part.stream, part.of)).or_default().push(trained);
        }
    }
    let proofs = streams.into_iter().map(|((stream, samples), steps)| {
        if !steps.iter().map(|trained| &trained.step).eq(lineage.keys()) {
            return Err(format!("stream {stream:?} of {samples} samples is not once in every step"));
        }
        let (complete_epochs, in_progress) =
            exactly_once(steps.into_iter(), samples).map_err(|broken| format!("stream {stream:?}: {broken}"))?;
        Ok(StreamProof { stream: stream.to_owned(), samples, complete_epochs, in_progress })
    });
    proofs.collect()
}

/// Number of complete epochs, and number of samples in the one after them. Where records are missing from an epoch,
/// only repeated samples are found.
fn exactly_once<'a>(steps: impl Iterator<Item = Trained<'a>>, samples: u64) -> Result<(u64, u64), String> {
    let (mut epoch, mut complete, mut before) = (0, 0, 0);
    let (mut seen, mut whole) = (BTreeSet::new(), true);
    for step in steps {
        if step.step != before + 1 {
            if step.data_epoch != epoch {
                complete += u64::from(whole && seen.len() as u64 == samples);
                (epoch, seen) = (step.data_epoch, BTreeSet::new());
            }
            whole = false;
        }
        before = step.step;
        if step.data_epoch == epoch + 1 && !whole {
            (epoch, seen, whole) = (step.data_epoch, BTreeSet::new(), true);
        }
        if step.data_epoch != epoch {
            if step.data_epoch != epoch + 1 || seen.len() as u64 != samples {
                let have = seen.len();
                return Err(format!(
                    "step {} begins epoch {} after {have} of {samples} samples",
                    step.step, step.data_epoch
                ));
            }
            (epoch, complete) = (epoch + 1, complete + 1);
            seen.clear();
        }
        for sample in step.samples.iter() {
            if u64::from(sample) >= samples {
                return Err(format!("step {} trained sample {sample} of {samples}", step.step));
            }
            if !seen.insert(sample) {
                return Err(format!("step {} trained sample {sample} a second time in epoch {epoch}", step.step));
            }
        }
    }
    let seen = seen.len() as u64;
    Ok(if samples > 0 && seen == samples && whole { (complete + 1, 0) } else { (complete, seen) })
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Skipped, StreamRecord},
        *,
    };

    fn step(step: u64, data_epoch: u64, generation: (u64, u64), samples: &[u32]) -> Record {
        Record::Step(StepRecord {
            step,
            data_epoch,
            generation,
            samples: SampleSet::new(samples.iter().copied()).unwrap(),
            loss: 1.0,
            loss_tokens: 1,
            tokens: 1,
            state_sha256: String::new(),
            at_ms: 0,
            skipped: None,
            measured: Vec::new(),
            streams: Vec::new(),
        })
    }

    fn skipped(mut record: Record) -> Record {
        if let Record::Step(step) = &mut record {
            step.skipped = Some(Skipped { gradient: step.samples.clone(), ..Skipped::default() });
        }
        record
    }

    fn start(term: u64) -> Record {
        Record::Start { term, recipe: "r".into(), samples: 4, at_ms: 0, build: String::new() }
    }

    #[test]
    fn a_resumed_run_is_exactly_once_in_its_lineage() {
        let records = [
            start(1),
            step(1, 0, (1, 1), &[0, 3]),
            step(2, 0, (1, 1), &[1, 2]),
            step(3, 1, (1, 1), &[2, 3]),
            start(2),
            Record::Rewind { to: 1 },
            skipped(step(2, 0, (2, 2), &[1, 2])),
            step(3, 1, (2, 2), &[2, 3]),
        ];
        let proof = Verified {
            head: 3,
            complete_epochs: 1,
            in_progress: 2,
            redone: 2,
            skipped: 1,
            passed_over: 2,
            unrecorded: 0,
            streams: Vec::new(),
        };
        assert_eq!(verify(&records, 4), Ok(proof));
    }

    #[test]
    fn lost_records_cost_the_proof_of_their_epochs_alone() {
        let gap = |from, to| Record::Gap(Gap { from, to, generation: (1, 1), state_sha256: String::new(), at_ms: 0 });
        // Two steps per epoch.
        let trained = |n: u64| step(n, (n - 1) / 2, (1, 1), if n % 2 == 1 { &[0, 3] } else { &[1, 2] });
        let records = |lost: std::ops::RangeInclusive<u64>| {
            let before = (1..*lost.start()).map(trained);
            let after = (lost.end() + 1..=8).map(trained);
            let records = [start(1)].into_iter().chain(before).chain([gap(*lost.start(), *lost.end())]);
            records.chain(after).collect::<Vec<_>>()
        };
        let proven = |lost| verify(&records(lost), 4).map(|v| (v.head, v.complete_epochs, v.in_progress, v.unrecorded));
        assert_eq!(proven(3..=3), Ok((8, 3, 0, 1)), "a part of the second epoch");
        assert_eq!(proven(2..=5), Ok((8, 1, 0, 4)), "the second one, and parts of those beside it");
        assert_eq!(proven(1..=8), Ok((8, 0, 0, 8)));
        assert_eq!(proven(8..=8), Ok((8, 3, 2, 1)));
        let mut twice = records(3..=3);
        twice.push(step(9, 3, (1, 1), &[0]));
        assert!(verify(&twice, 4).unwrap_err().contains("a second time"));
        assert!(verify(&[start(1), gap(3, 4)], 4).unwrap_err().contains("a gap from step 3 follows step 0"));
    }

    #[test]
    fn another_stream_has_a_proof_of_its_own() {
        let with = |number: u32, epoch, replayed: &[u32]| {
            let Record::Step(record) = step(number.into(), 0, (1, 1), &[number]) else { unreachable!() };
            let samples = SampleSet::new(replayed.iter().copied()).unwrap();
            let streams = vec![StreamRecord { stream: "replay".into(), epoch, samples, of: 3 }];
            Record::Step(StepRecord { streams, ..record })
        };
        let ending = |last: &[Record]| verify(&[&[start(1), with(1, 0, &[0, 2])], last].concat(), 4);
        let proof = StreamProof { stream: "replay".into(), samples: 3, complete_epochs: 1, in_progress: 2 };
        assert_eq!(ending(&[with(2, 0, &[1]), with(3, 1, &[1, 2])]).unwrap().streams, [proof]);
        for (last, breach) in [
            (with(2, 0, &[2]), "a second time"),
            (with(2, 1, &[1]), "after 2 of 3 samples"),
            (step(2, 0, (1, 1), &[2]), "not once in every step"),
        ] {
            let found = ending(&[last]).unwrap_err();
            assert!(found.contains("replay") && found.contains(breach), "{found}");
        }
    }

    #[test]
    fn every_breach_is_found() {
        let breaches: [(&[Record], &str); 7] = [
            (&[start(1), step(2, 0, (1, 1), &[0])], "step 2 follows step 0"),
            (&[start(1), step(1, 0, (1, 1), &[0]), step(2, 0, (1, 1), &[0])], "a second time"),
            (&[start(1), step(1, 0, (1, 1), &[0]), step(2, 1, (1, 1), &[1])], "after 1 of 2 samples"),
            (&[start(1), step(1, 0, (1, 1), &[7])], "sample 7 of 2"),
            (&[start(1), step(1, 0, (1, 2), &[0]), step(2, 0, (1, 1), &[1])], "older generation"),
            (&[start(2), start(2)], "term 2 follows 2"),
            (&[start(2), step(1, 0, (3, 1), &[0])], "of coordinator term 3, recorded in 2"),
        ];
        for (records, expected) in breaches {
            let problem = verify(records, 2).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
