//! Summarizes the history of a run from its ledger.

use super::{
    Provenance, Record, RunResult, StepRecord, Tail, Verified,
    history::{BuildSteps, TermEvent, TermHistory},
    verify,
};
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc};
use thiserror::Error;

/// The history of a run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Audit {
    /// Number of samples in the prepared set.
    pub samples: u64,
    /// Result of the proof.
    pub verified: Verified,
    /// Repeated steps that the same build had trained with the same recipe before. All led to the same state again.
    pub reproduced: u64,
    /// Repeated steps that another build had trained before. They may lead to another state.
    pub redone_by_another_build: u64,
    /// The builds that trained the valid steps.
    pub builds: Vec<BuildSteps>,
    /// SHA-256 (hex) of the training state after the newest step.
    pub state_sha256: Option<String>,
    /// One entry per start of a coordinator.
    #[serde(rename = "chapters")]
    pub terms: Vec<TermHistory>,
    /// Number of changes of the generation.
    pub changes: u64,
    /// Seconds lost to faults, restarts and changes of the membership. For each generation after the first: the time
    /// from the commit of the last step that it kept (or from the start of the run) to its own first commit, less a
    /// typical step. Not counted are the time between the end of one coordinator and the start of the next, and starts
    /// after a completed run. When survivors report several steps at once just before the change, the time is counted
    /// from before these steps.
    pub lost_seconds: f64,
    /// Whether the last line is incomplete.
    pub unfinished_line: bool,
    /// Whether the checksum of the last line is wrong. Like an incomplete line it does not count, and the next
    /// coordinator removes it.
    pub damaged_line: bool,
}

/// Why a ledger proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unproven {
    /// Its records are damaged or break a rule; the text says which.
    #[error("{0}")]
    Broken(String),
    /// No coordinator has started.
    #[error("no coordinator has begun, so there is nothing to prove")]
    Empty,
    /// It is intact, but was written by a version that did not record the number of samples.
    #[error(
        "it was begun by a version that did not record how many samples there are: nothing is wrong with it, but nothing is proven"
    )]
    Older,
}

impl From<String> for Unproven {
    fn from(problem: String) -> Self {
        Self::Broken(problem)
    }
}

/// Verifies the records of a ledger and summarizes them.
///
/// # Errors
/// The first broken rule, see [`verify`], or a repeated step that led to another state.
pub fn audit(records: &[Record], tail: Tail) -> Result<Audit, Unproven> {
    let samples = records.iter().rev().find_map(|record| match record {
        Record::Start { samples, .. } => Some(*samples),
        _ => None,
    });
    let samples = samples.ok_or(Unproven::Empty)?;
    if samples == 0 {
        return Err(Unproven::Older);
    }
    let verified = verify(records, samples)?;
    let mut reader = Reader::default();
    records.iter().try_for_each(|record| reader.read(record))?;
    let Reader { terms, lineage, reproduced, redone_by_another_build, gaps, .. } = reader;
    let usual = median_step(&lineage);
    Ok(Audit {
        samples,
        verified,
        reproduced,
        redone_by_another_build,
        builds: BuildSteps::all(lineage.iter().map(|(step, (_, provenance))| (*step, &*provenance.build))),
        state_sha256: lineage.last_key_value().map(|(_, (step, _))| step.state_sha256.clone()),
        changes: gaps.len() as u64,
        // The sum of no numbers is -0.
        lost_seconds: 0.0 + gaps.iter().map(|gap| gap.lost(usual)).sum::<f64>(),
        unfinished_line: tail == Tail::Unfinished,
        damaged_line: tail == Tail::Damaged,
        terms,
    })
}

/// Number of intervals before a change that are examined; more steps are rarely sent ahead.
const EXAMINED_INTERVALS: usize = 16;

/// The time around a change of the generation.
struct GenerationChange {
    /// Seconds from the last step that the new generation kept to its first own step.
    seconds: f64,
    /// Seconds between the steps before the change, newest first.
    before: Vec<f64>,
}

impl GenerationChange {
    /// Seconds that the change cost, if a typical step takes `usual` seconds.
    fn lost(&self, usual: f64) -> f64 {
        let at_once = self.before.iter().take_while(|interval| **interval < usual / 2.0).count();
        let stall = if at_once > 0 { at_once + 1 } else { 0 };
        let earlier: f64 = self.before.iter().take(stall).map(|interval| interval - usual).sum();
        (self.seconds - usual + earlier.max(0.0)).max(0.0)
    }
}

/// Median time between consecutive commits of one generation.
fn median_step(lineage: &Steps) -> f64 {
    let steps: Vec<&StepRecord> = lineage.values().map(|(step, _)| *step).collect();
    let neighbours = steps.windows(2).filter(|pair| pair[0].generation == pair[1].generation);
    let mut seconds: Vec<f64> = neighbours.map(|pair| seconds(pair[0].at_ms, pair[1].at_ms)).collect();
    seconds.sort_unstable_by(f64::total_cmp);
    seconds.get(seconds.len() / 2).copied().unwrap_or(0.0)
}

fn seconds(from_ms: u64, to_ms: u64) -> f64 {
    // Older versions did not record the time, and a clock may have been set back.
    if from_ms == 0 { 0.0 } else { to_ms.saturating_sub(from_ms) as f64 / 1000.0 }
}

/// Steps by number, each with its provenance.
type Steps<'a> = BTreeMap<u64, (&'a StepRecord, Arc<Provenance>)>;

#[derive(Default)]
struct Reader<'a> {
    terms: Vec<TermHistory>,
    provenance: Arc<Provenance>,
    /// Valid steps.
    lineage: Steps<'a>,
    voided: Steps<'a>,
    /// The last valid step without a record.
    unrecorded: u64,
    reproduced: u64,
    redone_by_another_build: u64,
    /// Generation of the newest recorded step.
    generation: Option<(u64, u64)>,
    /// Whether another coordinator has started since then.
    changed_hands: bool,
    /// See [`Audit::lost_seconds`].
    gaps: Vec<GenerationChange>,
}

impl<'a> Reader<'a> {
    fn read(&mut self, record: &'a Record) -> Result<(), String> {
        let head = self.lineage.last_key_value().map_or(0, |(step, _)| *step).max(self.unrecorded);
        match record {
            Record::Start { term, recipe, at_ms, build, .. } => {
                self.provenance = Arc::new(Provenance { recipe: recipe.clone(), build: build.clone() });
                self.terms.push(TermHistory {
                    number: *term,
                    build: build.clone(),
                    from: head,
                    voided: 0,
                    events: Vec::new(),
                    ending: None,
                    code: None,
                    started_ms: *at_ms,
                    ended_ms: None,
                });
                self.changed_hands = true;
            }
            Record::Rewind { to } => {
                let voided = self.void_after(*to);
                if let Some(term) = self.terms.last_mut() {
                    term.events.push(TermEvent::WentBack { to: *to, voided });
                }
            }
            Record::Result(RunResult { step, reason, .. }) => {
                let voided = self.void_after(*step);
                if let Some(term) = self.terms.last_mut() {
                    term.events.push(TermEvent::Result { step: *step, voided, reason: reason.clone() });
                }
            }
            Record::Gap(super::Gap { from, to, .. }) => {
                if let Some(term) = self.terms.last_mut() {
                    term.events.push(TermEvent::Unrecorded { first_step: *from, last_step: *to });
                }
                self.unrecorded = *to;
            }
            Record::Step(step) => self.step(step)?,
            Record::Slow { step, worker, ratio, drained, .. } => {
                if let Some(term) = self.terms.last_mut() {
                    let (worker, step, ratio, drained) = (worker.clone(), *step, *ratio, *drained);
                    term.events.push(TermEvent::SlowWorker { worker, step, ratio, drained });
                }
            }
            Record::End { code, reason, at_ms } => {
                if let Some(term) = self.terms.last_mut() {
                    (term.code, term.ending) = (code.clone(), Some(reason.clone()));
                    term.ended_ms = Some(*at_ms);
                }
            }
        }
        Ok(())
    }

    /// Voids the steps after `step` and returns their number.
    fn void_after(&mut self, step: u64) -> u64 {
        let void = self.lineage.split_off(&step.saturating_add(1));
        let voided = void.len() as u64;
        if let Some(term) = self.terms.last_mut() {
            term.voided += voided;
        }
        self.voided.extend(void);
        if self.unrecorded > step {
            self.unrecorded = 0;
        }
        voided
    }

    /// Seconds from the newest valid step to `now_ms`, without planned pauses; `None` when the previous coordinator had
    /// completed the run.
    fn gap_seconds(&self, now_ms: u64) -> Option<f64> {
        let began_ms = || self.terms.first().map_or(0, |term| term.started_ms);
        let kept_ms = self.lineage.last_key_value().map(|(_, (kept, _))| kept.at_ms).unwrap_or_else(began_ms);
        let gap = seconds(kept_ms, now_ms);
        let [.., before, this] = &self.terms[..] else { return Some(gap) };
        if !self.changed_hands {
            return Some(gap);
        }
        let done = before.ending.is_some() && before.code.is_none();
        let pause = before.ended_ms.map_or(0.0, |ended| seconds(ended, this.started_ms));
        (!done).then_some(gap - pause)
    }

    /// Seconds between the newest valid steps of one generation, newest first.
    fn intervals(&self) -> Vec<f64> {
        let steps: Vec<&StepRecord> =
            self.lineage.values().rev().map(|(step, _)| *step).take(EXAMINED_INTERVALS + 1).collect();
        let pairs = steps.windows(2).take_while(|pair| pair[0].generation == pair[1].generation);
        pairs.map(|pair| seconds(pair[1].at_ms, pair[0].at_ms)).collect()
    }

    fn step(&mut self, step: &'a StepRecord) -> Result<(), String> {
        if let Some((void, provenance)) = self.voided.get(&step.step) {
            if provenance.must_match(&self.provenance) {
                if void.outcome() != step.outcome() {
                    return Err(format!("step {} led to another state when it was redone", step.step));
                }
                self.reproduced += 1;
            }
            self.redone_by_another_build += u64::from(provenance.build != self.provenance.build);
        }
        if self.generation.is_some_and(|generation| generation != step.generation) {
            let before = self.intervals();
            self.gaps.extend(self.gap_seconds(step.at_ms).map(|seconds| GenerationChange { seconds, before }));
        }
        (self.generation, self.changed_hands) = (Some(step.generation), false);
        if let Some(term) = self.terms.last_mut() {
            term.add(step);
        }
        self.lineage.insert(step.step, (step, Arc::clone(&self.provenance)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{SampleSet, Skipped, Span},
        *,
    };

    fn step(step: u64, generation: (u64, u64), samples: &[u32], state: &str, at_ms: u64) -> Record {
        Record::Step(StepRecord {
            step,
            data_epoch: 0,
            generation,
            samples: SampleSet::new(samples.iter().copied()).unwrap(),
            loss: 1.0,
            loss_tokens: 1,
            tokens: 1,
            state_sha256: state.into(),
            at_ms,
            skipped: None,
            measured: Vec::new(),
            streams: Vec::new(),
        })
    }

    fn start(term: u64, at_ms: u64) -> Record {
        Record::Start { term, recipe: "r".into(), samples: 4, at_ms, build: "1 (a)".into() }
    }

    fn end(at_ms: u64, code: Option<&str>) -> Record {
        Record::End { at_ms, code: code.map(Into::into), reason: "so".into() }
    }

    /// Killed after step 3, continued from step 1; then a failure, then the end of the run.
    fn eventful(redone: &str) -> Vec<Record> {
        vec![
            start(1, 1_000),
            step(1, (1, 1), &[0], "a", 2_000),
            step(2, (1, 1), &[1], "b", 3_000),
            step(3, (1, 1), &[2], "c", 4_000),
            start(2, 9_000),
            Record::Rewind { to: 1 },
            step(2, (2, 2), &[1], redone, 11_000),
            end(12_000, Some("B4001")),
            start(3, 13_000),
            step(3, (3, 3), &[2], "c", 15_000),
            step(4, (3, 3), &[3], "d", 16_000),
            end(17_000, None),
        ]
    }

    #[test]
    fn the_history_of_a_run_is_complete() {
        let told = audit(&eventful("b"), Tail::Whole).unwrap();
        assert_eq!((told.samples, told.reproduced, told.state_sha256.as_deref()), (4, 2, Some("d")));
        let verified = Verified {
            head: 4,
            complete_epochs: 1,
            in_progress: 0,
            redone: 2,
            skipped: 0,
            passed_over: 0,
            unrecorded: 0,
            streams: Vec::new(),
        };
        assert_eq!(told.verified, verified);
        let terms: Vec<_> = told.terms.iter().map(|c| (c.number, c.from, c.voided, c.code.as_deref())).collect();
        assert_eq!(terms, [(1, 0, 0, None), (2, 3, 2, Some("B4001")), (3, 2, 0, None)]);
        assert_eq!(told.terms[0].ending, None, "killed");
        assert_eq!(told.terms[2].ending.as_deref(), Some("so"));
        let trained = |generation: &str, first_step, last_step| {
            TermEvent::Trained(Span { generation: generation.into(), first_step, last_step })
        };
        assert_eq!(told.terms[0].events, [trained("1.1", 1, 3)]);
        assert_eq!(told.terms[1].events, [TermEvent::WentBack { to: 1, voided: 2 }, trained("2.2", 2, 2)]);
        assert_eq!(told.terms[2].events, [trained("3.3", 3, 4)]);
        assert_eq!(told.changes, 2);
        // From step 1 at 2 s to the next step at 11 s; from 11 s to 15 s, less a pause of one second; each less a
        // typical second.
        assert!((told.lost_seconds - 10.0).abs() < 1e-9, "{}", told.lost_seconds);
    }

    /// The second coordinator is of another build, and its step 2 leads to another state; the third is of the same
    /// build as the second.
    #[test]
    fn another_build_is_named_and_not_held_to_the_states_of_the_one_before() {
        let mut records = eventful("x");
        let upgraded = |record: &mut Record| {
            if let Record::Start { term: 2.., build, .. } = record {
                *build = "2 (b)".into();
            }
        };
        records.iter_mut().for_each(upgraded);
        let told = audit(&records, Tail::Whole).unwrap();
        assert_eq!((told.verified.redone, told.reproduced, told.redone_by_another_build), (2, 0, 2));
        let steps = |build: &str, first_step, last_step| BuildSteps { build: build.into(), first_step, last_step };
        assert_eq!(told.builds, [steps("1 (a)", 1, 1), steps("2 (b)", 2, 4)]);
        assert_eq!(told.terms.iter().map(|c| &*c.build).collect::<Vec<_>>(), ["1 (a)", "2 (b)", "2 (b)"]);
    }

    /// A worker is lost after step 2; the remaining ones continue after 4 seconds, and later have to repeat steps.
    #[test]
    fn what_happens_under_one_coordinator_is_told_too() {
        let records = [
            start(1, 1_000),
            step(1, (1, 1), &[0], "a", 2_000),
            step(2, (1, 1), &[1], "b", 3_000),
            step(3, (1, 2), &[2], "c", 7_000),
            Record::Rewind { to: 2 },
            step(3, (1, 3), &[2], "c", 9_000),
            step(4, (1, 3), &[3], "d", 10_000),
            end(11_000, None),
        ];
        let told = audit(&records, Tail::Whole).unwrap();
        assert_eq!((told.changes, told.reproduced, told.terms[0].voided), (2, 1, 1));
        assert_eq!(told.terms[0].events.len(), 4);
        // From step 2 at 3 s to 7 s, and again to 9 s; each less a typical second.
        assert!((told.lost_seconds - 8.0).abs() < 1e-9, "{}", told.lost_seconds);
    }

    /// No worker can reach the coordinator for 20 seconds after step 4. When they join again, they report steps 5 and
    /// 6.
    #[test]
    fn steps_that_survivors_bring_do_not_hide_how_long_nobody_was_heard_of() {
        let at = [1_000, 2_000, 3_000, 4_000, 24_000, 24_010, 24_500, 25_500];
        let mut records = vec![start(1, 100)];
        records.extend((0..4).map(|n| step(n + 1, (1, 1), &[n as u32], "s", at[n as usize])));
        // A second term.
        let second = |n: u64| (n + 1, (1, if n < 6 { 1 } else { 2 }), [n as u32 - 4], at[n as usize]);
        for (number, generation, samples, at_ms) in (4..8).map(second) {
            let Record::Step(record) = step(number, generation, &samples, "s", at_ms) else { continue };
            records.push(Record::Step(StepRecord { data_epoch: 1, ..record }));
        }
        let told = audit(&records, Tail::Whole).unwrap();
        // From step 4 at 4 s to step 7 at 24.5 s, less three typical seconds.
        assert!((told.lost_seconds - 17.5).abs() < 1e-9, "{}", told.lost_seconds);
    }

    #[test]
    fn a_skipped_step_is_told_between_the_steps_that_were_trained() {
        let skipped = Skipped { loss: SampleSet::default(), gradient: SampleSet::new([2]).unwrap() };
        let mut records = eventful("b");
        let skip = |record: &mut Record| match record {
            Record::Step(step) if step.step == 3 => step.skipped = Some(skipped.clone()),
            _ => {}
        };
        records.iter_mut().for_each(skip);
        let told = audit(&records, Tail::Whole).unwrap();
        assert_eq!((told.verified.skipped, told.verified.passed_over, told.reproduced), (1, 1, 2));
        let span = |first_step, last_step| TermEvent::Trained(Span { generation: "3.3".into(), first_step, last_step });
        assert_eq!(told.terms[2].events, [TermEvent::Skipped { step: 3, skipped: skipped.clone() }, span(4, 4)]);
        let json = serde_json::to_value(&told.terms[2].events[0]).unwrap();
        assert_eq!(json, serde_json::json!({"event": "skipped", "step": 3, "loss": "", "gradient": "2"}));
        // When it is repeated, it must be skipped again for the same reason.
        if let Some(Record::Step(step)) = records.iter_mut().rev().find(|r| matches!(r, Record::Step(s) if s.step == 3))
        {
            step.skipped = None;
        }
        assert!(audit(&records, Tail::Whole).unwrap_err().to_string().contains("step 3 led to another state"));
    }

    #[test]
    fn what_is_no_proof_is_told() {
        assert!(audit(&eventful("x"), Tail::Whole).unwrap_err().to_string().contains("step 2 led to another state"));
        let twice = [start(1, 0), step(1, (1, 1), &[0], "a", 0), step(2, (1, 1), &[0], "b", 0)];
        assert!(audit(&twice, Tail::Whole).unwrap_err().to_string().contains("a second time"));
        let old = Record::Start { term: 1, recipe: "r".into(), samples: 0, at_ms: 0, build: String::new() };
        assert_eq!(audit(&[old], Tail::Whole), Err(Unproven::Older));
        // The next coordinator removes such lines, so they do not invalidate the proof.
        assert!(audit(&eventful("b"), Tail::Damaged).unwrap().damaged_line);
        assert!(audit(&eventful("b"), Tail::Unfinished).unwrap().unfinished_line);
        assert_eq!(audit(&[], Tail::Whole), Err(Unproven::Empty));
    }

    /// Extending a completed run later does not count as lost time.
    #[test]
    fn a_run_that_was_complete_costs_nothing_to_extend() {
        let day = 86_400_000;
        let records = [
            start(1, 1_000),
            step(1, (1, 1), &[0], "a", 2_000),
            end(3_000, None),
            start(2, day),
            step(2, (2, 2), &[1], "b", day + 5_000),
        ];
        assert!(audit(&records, Tail::Whole).unwrap().lost_seconds.abs() < 1e-9);
    }

    /// Records of older versions have no times.
    #[test]
    fn older_lines_are_read() {
        let line = r#"{"kind":"start","epoch":1,"recipe":"r"}"#;
        let read: Record = serde_json::from_str(line).unwrap();
        assert_eq!(read, Record::Start { term: 1, recipe: "r".into(), samples: 0, at_ms: 0, build: String::new() });
    }
}
