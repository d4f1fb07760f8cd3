//! Crashes a coordinator after every single disk operation of random histories, and checks what a restart finds.
//!
//! A history consists of several starts of a coordinator on one disk, each ended by a crash: run.json, term, ledger,
//! commits, checkpoints, retention, final adapter. After every operation the disk is crashed in several ways; a
//! coordinator that starts on the result must find everything that had been acknowledged. `BALLAST_CRASH_POINTS` and
//! `BALLAST_CRASH_SEED` (see `make crash-points`) set the number of crashes and the first seed.

use super::simulated::{Dice, Platter, SimulatedDisk};
use crate::{
    checkpoint::{
        self, AdapterConfig, AdapterShapes, Identity, LocalStore, RunRecord, SaveRequest, StateRecord, Store, admit,
        check_ledger_matches, fixtures, newest, publish_adapter, take_term,
    },
    ledger::{Ledger, Provenance, SampleSet, StepRecord},
};
use ballast_proto::v1::Generation;
use ballast_runfile::{Resume, RunFile};
use std::{
    collections::BTreeMap,
    env,
    path::Path,
    sync::{Arc, Mutex},
};

/// The run directory, created at the first start.
const ROOT: &str = "/runs/demo";
const SAMPLES: u64 = 8;
const STEPS_PER_EPOCH: u64 = 4;
/// Number of crashed disks per operation.
const CRASHES: usize = 3;
/// Number of starts per history.
const STARTS: usize = 3;
/// Maximum number of operations of a coordinator after its start.
const ACTIONS: usize = 7;

/// State that was acknowledged as durable.
#[derive(Clone, Debug, Default, PartialEq)]
struct Acknowledged {
    run_record: bool,
    term: u64,
    /// State hash of every committed step that is still valid.
    lineage: BTreeMap<u64, String>,
    /// Step of the newest checkpoint.
    checkpoint: Option<u64>,
}

/// What has been acknowledged, and what the running call will acknowledge. A crash may leave either.
#[derive(Clone, Debug, Default)]
struct Ongoing {
    kept: Acknowledged,
    next: Acknowledged,
}

type Shared = Arc<Mutex<Ongoing>>;

/// Runs a call that makes `change` durable.
fn acknowledge<T>(shared: &Shared, change: impl FnOnce(&mut Acknowledged), call: impl FnOnce() -> T) -> T {
    change(&mut shared.lock().unwrap().next);
    let done = call();
    let mut ongoing = shared.lock().unwrap();
    ongoing.kept = ongoing.next.clone();
    done
}

fn state_sha256(step: u64) -> [u8; 32] {
    [step as u8; 32]
}

fn shapes() -> AdapterShapes {
    AdapterShapes::new(&fixtures::architecture(), 2, &["q_proj"])
}

fn record() -> RunRecord {
    let run = RunFile::default();
    RunRecord {
        format: RunRecord::FORMAT,
        name: "demo".into(),
        total_steps: 100,
        identity: Identity::new(&run, &["q_proj".into()], "m", "d"),
        binary_sha256: "b".into(),
        build: "1 (a)".into(),
        numerics: None,
        earlier_numerics: Vec::new(),
        measured_sha256: None,
        settings: serde_json::Value::Null,
    }
}

fn adapter_config() -> AdapterConfig {
    AdapterConfig {
        model_source: "m".into(),
        revision: None,
        rank: 2,
        alpha: 4.0,
        dropout: 0.0,
        rslora: false,
        target_modules: vec!["q_proj".into()],
    }
}

/// A coordinator that has opened its run directory.
struct Coordinator {
    store: LocalStore,
    ledger: Ledger,
    /// Step of the checkpoint that it starts from.
    start: u64,
    term: u64,
    found: Acknowledged,
}

impl Coordinator {
    /// Follows the order of `RunDirectory::open`.
    fn open(disk: &SimulatedDisk) -> Result<Self, String> {
        let text = |failure: ballast_common::Failure| failure.to_string();
        let disk: Arc<SimulatedDisk> = Arc::new(disk.clone());
        let store = LocalStore::open_on(disk.clone(), Path::new(ROOT)).map_err(|e| e.to_string())?;
        store.clear_temporary().map_err(|e| e.to_string())?;
        let there = admit(&store, &record(), Resume::Auto).map_err(text)?;
        let (ledger, _) = Ledger::open_on(disk, &Path::new(ROOT).join("ledger")).map_err(|e| e.to_string())?;
        check_ledger_matches(&store, ledger.term()).map_err(text)?;
        let accept = |state: &StateRecord| ledger.knows(state.step, &state.state_sha256);
        let (checkpoint, passed_over) = newest(&store, &shapes(), &accept).map_err(text)?;
        if let Some(why) = passed_over.first() {
            return Err(why.clone());
        }
        if let Some(found) = &checkpoint
            && found.adapter != fixtures::adapter(&shapes(), found.state.step as f32)
        {
            return Err(format!("{} holds another adapter than was saved", found.directory));
        }
        let checkpoint = checkpoint.map(|c| c.state.step);
        let found = Acknowledged {
            run_record: there.is_some(),
            term: 0,
            lineage: ledger.steps().map(|step| (step.step, step.state_sha256.clone())).collect(),
            checkpoint,
        };
        Ok(Self { store, ledger, start: checkpoint.unwrap_or(0), term: 0, found })
    }

    /// Follows the order of `RunDirectory::take`, and of a membership in which no worker has the newest state.
    fn take(&mut self, shared: &Shared) -> Result<(), String> {
        let text = |failure: ballast_common::Failure| failure.to_string();
        acknowledge(shared, |p| p.run_record = true, || record().write(&self.store)).map_err(text)?;
        self.term = take_term(&self.store).map_err(text)?;
        let (term, start) = (self.term, self.start);
        acknowledge(shared, |p| p.term = term, || ());
        let text = |error: crate::ledger::LedgerError| error.to_string();
        let provenance = Provenance { recipe: "recipe".into(), build: record().build };
        acknowledge(shared, |_| (), || self.ledger.start(term, &provenance, SAMPLES, 0)).map_err(text)?;
        if start == self.ledger.head() {
            return Ok(());
        }
        // No worker has kept the newest state.
        let void = |p: &mut Acknowledged| drop(p.lineage.split_off(&(start + 1)));
        acknowledge(shared, void, || self.ledger.rewind(start)).map_err(text)
    }

    fn commit(&mut self, shared: &Shared) -> Result<(), String> {
        let step = self.ledger.head() + 1;
        let first = u32::try_from((step - 1) % STEPS_PER_EPOCH * 2).unwrap();
        let state = hex::encode(state_sha256(step));
        let record = StepRecord {
            step,
            data_epoch: (step - 1) / STEPS_PER_EPOCH,
            generation: (self.term, self.term),
            samples: SampleSet::new([first, first + 1]).unwrap(),
            loss: 0.5,
            loss_tokens: 3,
            tokens: 4,
            state_sha256: state.clone(),
            at_ms: 0,
            skipped: None,
            measured: Vec::new(),
            streams: Vec::new(),
        };
        let add = |p: &mut Acknowledged| drop(p.lineage.insert(step, state));
        acknowledge(shared, add, || self.ledger.commit(record)).map_err(|e| e.to_string())
    }

    /// Saves a checkpoint of the newest step and deletes old ones.
    fn save(&mut self, shared: &Shared) -> Result<(), String> {
        let step = self.ledger.head();
        let (adapter, optimizer) =
            (fixtures::adapter(&shapes(), step as f32), fixtures::optimizer(&shapes(), 0.5, step));
        let request = SaveRequest {
            step,
            generation: Generation::new(self.term, self.term),
            state_sha256: &state_sha256(step),
            adapter: &adapter,
            optimizer: &optimizer,
            config: &adapter_config(),
        };
        let saved = acknowledge(shared, |p| p.checkpoint = Some(step), || checkpoint::save(&self.store, &request));
        let directory = saved.map_err(|failure| failure.to_string())?;
        let keep = 1 + u32::from(step.is_multiple_of(2));
        checkpoint::retain(&self.store, self.term, keep, &directory, None).map_err(|failure| failure.to_string())
    }

    fn publish(&mut self) -> Result<(), String> {
        let adapter = fixtures::adapter(&shapes(), self.ledger.head() as f32);
        publish_adapter(&self.store, &adapter, &adapter_config()).map(drop).map_err(|e| e.to_string())
    }

    fn run(&mut self, shared: &Shared, dice: &mut Dice) -> Result<(), String> {
        self.take(shared)?;
        for _ in 0..=dice.below(ACTIONS) {
            match dice.below(10) {
                0..6 => self.commit(shared)?,
                6..9 if self.ledger.head() > 0 => self.save(shared)?,
                _ => self.publish()?,
            }
        }
        Ok(())
    }
}

/// Starts a coordinator on a crashed disk. Returns what it found, if nothing acknowledged is missing.
fn restart(left: &Platter, ongoing: &Ongoing) -> Result<Acknowledged, String> {
    let disk = SimulatedDisk::new(left.clone());
    let mut coordinator = Coordinator::open(&disk).map_err(|e| format!("cannot start: {e}"))?;
    let (found, Ongoing { kept, next }) = (coordinator.found.clone(), ongoing);
    if found.lineage != kept.lineage && found.lineage != next.lineage {
        return Err(format!("the ledger holds {:?}, promised were {:?}", found.lineage.keys(), kept.lineage.keys()));
    }
    if found.checkpoint != kept.checkpoint && found.checkpoint != next.checkpoint {
        return Err(format!("the checkpoint is {:?}, promised was {:?}", found.checkpoint, kept.checkpoint));
    }
    if kept.run_record && !found.run_record {
        return Err("run.json is gone".into());
    }
    checkpoint::published(&coordinator.store, &shapes())?;
    let latest =
        coordinator.store.get("latest").map(|text| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default();
    let whole = latest.starts_with("checkpoints/step-") && latest.ends_with('\n');
    if !latest.is_empty() && !whole {
        return Err(format!("latest holds {latest:?}"));
    }
    coordinator.take(&Shared::default()).map_err(|e| format!("cannot take over: {e}"))?;
    if coordinator.term <= kept.term {
        return Err(format!("term {} was given out twice", coordinator.term));
    }
    coordinator.ledger.verify(SAMPLES).map_err(|e| format!("the ledger proves nothing: {e}"))?;
    Ok(Acknowledged { term: kept.term, ..found })
}

/// Results of all histories.
#[derive(Default)]
struct Tally {
    operations: usize,
    points: usize,
    violations: Vec<String>,
    /// One of the crashed disks after this start, chosen at random, and what must be found on it.
    chosen: Option<(Platter, Acknowledged)>,
    candidates: usize,
}

/// Runs the history of one seed.
fn history(seed: u64, tally: &Arc<Mutex<Tally>>) {
    let mut dice = Dice::new(seed);
    let (mut platter, mut acknowledged) = (Platter::default(), Acknowledged::default());
    for number in 0..STARTS {
        let disk = SimulatedDisk::new(platter);
        let shared = Arc::new(Mutex::new(Ongoing { kept: acknowledged.clone(), next: acknowledged.clone() }));
        let (watched, told, mut crash_dice) = (Arc::clone(&shared), Arc::clone(tally), Dice::new(dice.seed()));
        {
            let mut tally = tally.lock().unwrap();
            (tally.chosen, tally.candidates) = (None, 0);
        }
        disk.observe(Box::new(move |platter| {
            let (ongoing, mut tally) = (watched.lock().unwrap().clone(), told.lock().unwrap());
            tally.operations += 1;
            for _ in 0..CRASHES {
                let left = platter.crash(&mut crash_dice);
                tally.points += 1;
                match restart(&left, &ongoing) {
                    Ok(found) => {
                        tally.candidates += 1;
                        if crash_dice.below(tally.candidates) == 0 {
                            tally.chosen = Some((left, found));
                        }
                    }
                    Err(what) => {
                        let operation = tally.operations;
                        tally
                            .violations
                            .push(format!("seed {seed}, coordinator {number}, operation {operation}: {what}"));
                    }
                }
            }
        }));
        let result = Coordinator::open(&disk).and_then(|mut coordinator| coordinator.run(&shared, &mut dice));
        let mut tally = tally.lock().unwrap();
        if let Err(what) = result {
            tally.violations.push(format!("seed {seed}, coordinator {number}: {what}"));
            return;
        }
        match tally.chosen.take() {
            Some(chosen) => (platter, acknowledged) = chosen,
            None => return,
        }
    }
}

fn number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().unwrap_or_else(|e| panic!("{variable}: {e}")))
}

#[test]
fn every_promise_survives_a_crash_after_any_operation() {
    let (wanted, seed) = (number("BALLAST_CRASH_POINTS", 5000), number("BALLAST_CRASH_SEED", 1));
    let tally = Arc::new(Mutex::new(Tally::default()));
    for seed in seed.. {
        history(seed, &tally);
        if tally.lock().unwrap().points as u64 >= wanted {
            break;
        }
    }
    let tally = tally.lock().unwrap();
    let Tally { operations, points, violations, .. } = &*tally;
    println!(
        "{}",
        serde_json::json!({"points": points, "operations": operations, "violations": violations.len(), "seed": seed})
    );
    assert!(
        violations.is_empty(),
        "{} of {points}, such as\n{}",
        violations.len(),
        violations[..violations.len().min(5)].join("\n")
    );
}
