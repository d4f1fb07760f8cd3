//! A simulated cluster: its machines, the faults that happen to them, and the checks of the result.

use crate::counts::EventCounts;
use crate::invariants::{Invariants, StateHashes};
use crate::machine::{Ended, Machine};
use crate::random::SharedRandom;
use crate::run::{self, SAMPLES, STEPS};
use crate::worker::Worker;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_storage::ledger::{self, Gap, Record};
use ballast_storage::simulation;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use turmoil::{Builder, Sim};

const COORDINATOR: &str = "coordinator";
/// Number of workers.
const WORKERS: u32 = 3;
/// Time step of the simulation.
const TICK: Duration = Duration::from_millis(5);
/// Maximum latency of a message, in milliseconds.
const LATENCY: u64 = 10;
/// Number of faults in a simulation.
const FAULTS: usize = 12;
/// Maximum time between faults, in milliseconds.
const MAX_PAUSE: usize = 1200;
/// Time limit for completing the run after the last fault.
const COMPLETION_LIMIT: Duration = Duration::from_secs(300);

/// Actions scheduled for later.
#[derive(Clone, Debug)]
enum Scheduled {
    StartCoordinator,
    StartWorker(usize),
    Repair(String, String),
    Release(String, String),
    Resume(usize),
    FreeDisk,
}

pub(crate) struct Cluster<'a> {
    sim: Sim<'a>,
    random: SharedRandom,
    machine: Machine,
    workers: Vec<Worker>,
    invariants: Invariants,
    /// By time in milliseconds, then in the order of scheduling.
    scheduled: BTreeMap<(u64, u64), Scheduled>,
    scheduled_count: u64,
    counts: EventCounts,
}

impl Cluster<'_> {
    /// The states of a run with one worker and without faults.
    pub(crate) fn run_without_faults() -> StateHashes {
        let mut cluster = Self::with(0, 1, Invariants::default());
        cluster.complete_run().unwrap();
        cluster.invariants.state_hashes()
    }

    /// A cluster that must reach the same states.
    pub(crate) fn new(seed: u64, state_hashes: &StateHashes) -> Self {
        Self::with(seed, WORKERS, Invariants::of(state_hashes))
    }

    fn with(seed: u64, workers: u32, invariants: Invariants) -> Self {
        let random = SharedRandom::new(seed);
        fastrand::seed(random.seed());
        let mut sim = Builder::new()
            .rng_seed(random.seed())
            .tick_duration(TICK)
            .max_message_latency(Duration::from_millis(LATENCY))
            .simulation_duration(Duration::MAX)
            .enable_random_order()
            .build();
        let machine = Machine::new(workers, SharedRandom::new(random.seed()));
        let process = machine.clone();
        sim.host(COORDINATOR, move || process.clone().run());
        let workers: Vec<Worker> = (1..=workers)
            .map(|number| Worker::new(format!("worker-{number}"), SharedRandom::new(random.seed()), invariants.clone()))
            .collect();
        for worker in &workers {
            let process = worker.clone();
            sim.host(worker.name.as_str(), move || process.clone().run());
        }
        Self {
            sim,
            random,
            machine,
            workers,
            invariants,
            scheduled: BTreeMap::new(),
            scheduled_count: 0,
            counts: EventCounts::default(),
        }
    }

    /// Runs the simulation.
    pub(crate) fn run(mut self) -> Result<EventCounts, String> {
        for _ in 0..FAULTS {
            if self.advance(self.random.pause(MAX_PAUSE))? {
                break;
            }
            self.inject_fault()?;
        }
        self.complete_run()?;
        Ok(self.counts)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Schedules an action within `milliseconds`.
    fn schedule(&mut self, milliseconds: usize, what: Scheduled) {
        self.scheduled_count += 1;
        let at = self.now() + self.random.below(milliseconds) as u64;
        self.scheduled.insert((at, self.scheduled_count), what);
    }

    /// Advances the simulation. Returns whether the run is complete.
    fn advance(&mut self, time: Duration) -> Result<bool, String> {
        let until = self.sim.elapsed() + time;
        while self.sim.elapsed() < until {
            self.sim.step().map_err(|e| format!("a machine failed: {e}"))?;
            if let Some(violation) = self.invariants.take_violation() {
                return Err(violation);
            }
            while let Some(first) =
                self.scheduled.first_entry().filter(|first| first.key().0 <= self.sim.elapsed().as_millis() as u64)
            {
                let what = first.remove();
                self.execute(what);
            }
            self.restart_ended_workers()?;
            if self.restart_ended_coordinator()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn execute(&mut self, what: Scheduled) {
        match what {
            Scheduled::StartCoordinator => self.sim.bounce(COORDINATOR),
            Scheduled::StartWorker(worker) => self.sim.bounce(self.workers[worker].name.as_str()),
            Scheduled::Repair(from, to) => {
                self.sim.repair_oneway(from.as_str(), to.as_str());
            }
            Scheduled::Release(from, to) => self.sim.release(from.as_str(), to.as_str()),
            Scheduled::Resume(worker) => self.workers[worker].hang(false),
            Scheduled::FreeDisk => self.machine.disk().make_room(),
        }
    }

    /// Restarts workers that have ended by themselves. Fails if they had no reason to end.
    fn restart_ended_workers(&mut self) -> Result<(), String> {
        for worker in 0..self.workers.len() {
            let Some(ended) = self.workers[worker].ended() else { continue };
            let name = self.workers[worker].name.clone();
            let may_end = match &ended {
                // The coordinator's exit code; its disk may have been full.
                Ok(code) => matches!(*code, exit::DONE | exit::RETRY) || self.counts.full_disks > 0,
                Err(failure) => failure.code.exit_code() == exit::RETRY || failure.code == ErrorCode::RunFull,
            };
            if !may_end {
                return Err(format!("{name} ended with {ended:?}"));
            }
            self.kill_worker(worker);
        }
        Ok(())
    }

    /// Kills a process. The order in which its connections close depends on how many tasks the test has created before. With a latency of
    /// zero this order has no effect.
    fn crash(&mut self, name: &str) {
        self.sim.set_max_message_latency(Duration::ZERO);
        self.sim.crash(name);
        self.sim.set_max_message_latency(Duration::from_millis(LATENCY));
    }

    fn kill_worker(&mut self, worker: usize) {
        let name = self.workers[worker].name.clone();
        if self.sim.is_host_running(name.as_str()) {
            self.crash(&name);
            self.workers[worker].lose_process();
            self.schedule(1500, Scheduled::StartWorker(worker));
        }
    }

    /// Returns whether the run is complete. Restarts a coordinator that has ended before that.
    fn restart_ended_coordinator(&mut self) -> Result<bool, String> {
        match self.machine.ended() {
            None => Ok(false),
            Some(Ended::FailedToStart(failure)) if failure.code == ErrorCode::StorageFailed => {
                self.counts.retries += 1;
                self.kill_coordinator(true)?;
                Ok(false)
            }
            Some(Ended::FailedToStart(failure)) => Err(format!("the coordinator did not start: {failure}")),
            Some(Ended::Finished(outcome)) if outcome.exit_code == exit::DONE => {
                if outcome.adapter.is_none() {
                    return Err("the run is complete without an adapter".into());
                }
                Ok(true)
            }
            Some(Ended::Finished(outcome)) if may_end(outcome.failure.as_ref(), outcome.exit_code) => {
                self.counts.retries += 1;
                self.kill_coordinator(true)?;
                Ok(false)
            }
            Some(Ended::Finished(outcome)) => Err(format!("the coordinator ended with {outcome:?}")),
        }
    }

    /// Kills the coordinator. Checks that no committed step and no durable checkpoint is lost, also without power.
    fn kill_coordinator(&mut self, power: bool) -> Result<(), String> {
        if !self.sim.is_host_running(COORDINATOR) {
            return Ok(());
        }
        let (committed, kept) = (self.machine.committed(), self.machine.checkpoint());
        self.crash(COORDINATOR);
        self.machine.lose_process(power);
        let head = self.records()?.iter().fold(0, |head, record| match record {
            Record::Step(step) => step.step,
            Record::Rewind { to } | Record::Gap(Gap { to, .. }) => *to,
            Record::Result(result) => result.step,
            Record::Start { .. } | Record::Slow { .. } | Record::End { .. } => head,
        });
        if head < committed {
            return Err(format!("step {committed} was committed, and the ledger ends with step {head}"));
        }
        let published = self.checkpoints()?;
        if published.iter().max() < kept.as_ref() {
            return Err(format!("the checkpoint of step {kept:?} was durable, and there are those of {published:?}"));
        }
        self.schedule(2000, Scheduled::StartCoordinator);
        Ok(())
    }

    fn records(&self) -> Result<Vec<Record>, String> {
        simulation::ledger(&self.machine.disk(), Path::new(run::DIRECTORY))
    }

    /// Steps of the checkpoints on the disk. Checks that all of them can be loaded.
    fn checkpoints(&mut self) -> Result<Vec<u64>, String> {
        let steps = simulation::checkpoints(&self.machine.disk(), Path::new(run::DIRECTORY), &run::shapes())?;
        self.counts.checkpoints_loaded += steps.len() as u64;
        Ok(steps)
    }

    /// Injects a random fault.
    fn inject_fault(&mut self) -> Result<(), String> {
        let worker = self.random.below(self.workers.len());
        let name = self.workers[worker].name.clone();
        match self.random.below(15) {
            0 | 1 => {
                self.counts.kills += 1;
                self.kill_worker(worker);
            }
            2 => {
                self.counts.kills += self.workers.len() as u64;
                (0..self.workers.len()).for_each(|worker| self.kill_worker(worker));
            }
            3 => {
                self.counts.coordinator_kills += 1;
                self.kill_coordinator(true)?;
            }
            4 => {
                self.counts.power_cuts += 1;
                self.kill_coordinator(false)?;
            }
            5 => {
                self.counts.hangs += 1;
                self.workers[worker].hang(true);
                self.schedule(5000, Scheduled::Resume(worker));
            }
            6 => {
                self.counts.drains += 1;
                self.workers[worker].terminate();
            }
            7 => self.hold(name, COORDINATOR.to_owned()),
            8 => {
                let other = self.other(worker);
                self.hold(name, other);
            }
            9 => self.part(name, COORDINATOR.to_owned()),
            10 => {
                let other = self.other(worker);
                self.part(name, other);
            }
            11 => {
                self.counts.full_disks += 1;
                self.machine.disk().fill_up_after(self.random.below(20));
                self.schedule(3000, Scheduled::FreeDisk);
            }
            12 => {
                self.counts.clock_jumps += 1;
                self.machine.change_clock();
            }
            13 => {
                self.counts.coordinator_leaves += 1;
                self.machine.terminate();
            }
            _ => {
                // Isolates the coordinator.
                let names: Vec<String> = self.workers.iter().map(|worker| worker.name.clone()).collect();
                names.into_iter().for_each(|name| self.part(name, COORDINATOR.to_owned()));
            }
        }
        Ok(())
    }

    fn other(&self, worker: usize) -> String {
        let next = (worker + 1 + self.random.below(self.workers.len() - 1)) % self.workers.len();
        self.workers[next].name.clone()
    }

    /// Delays messages between two machines.
    fn hold(&mut self, a: String, b: String) {
        self.counts.held += 1;
        self.sim.hold(a.as_str(), b.as_str());
        self.schedule(2500, Scheduled::Release(a, b));
    }

    /// Drops messages between two machines, in one or both directions.
    fn part(&mut self, a: String, b: String) {
        let (a, b) = if self.random.one_in(2) { (a, b) } else { (b, a) };
        if self.random.one_in(2) {
            self.counts.one_way += 1;
            self.sim.partition_oneway(a.as_str(), b.as_str());
        } else {
            self.counts.partitions += 1;
            self.sim.partition(a.as_str(), b.as_str());
            self.schedule(4000, Scheduled::Repair(b.clone(), a.clone()));
        }
        self.schedule(4000, Scheduled::Repair(a, b));
    }

    /// Lets the run complete without further faults, and checks its result.
    fn complete_run(&mut self) -> Result<(), String> {
        if !self.advance(COMPLETION_LIMIT)? {
            let progress = self.machine.committed();
            return Err(format!("the run is stuck after step {progress}, {} ms", self.now()));
        }
        let records = self.records()?;
        let verified = ledger::verify(&records, SAMPLES)?;
        if self.checkpoints()?.iter().max() != Some(&STEPS) {
            return Err("the run is complete without the checkpoint of its last step".into());
        }
        let whole = (verified.head, verified.complete_epochs, verified.in_progress);
        if whole != (STEPS, STEPS * run::GLOBAL_BATCH / SAMPLES, 0) {
            return Err(format!("the run is complete with {verified:?}"));
        }
        let generations = records.iter().filter_map(|record| match record {
            Record::Step(step) => Some(step.generation),
            _ => None,
        });
        self.counts.generations = generations.collect::<std::collections::BTreeSet<_>>().len() as u64;
        self.counts.rewinds = records.iter().filter(|record| matches!(record, Record::Rewind { .. })).count() as u64;
        self.counts.steps = self.invariants.steps();
        self.counts.milliseconds = self.now();
        Ok(())
    }
}

/// Whether restarting the coordinator can help: its disk was full, or there were too many faults in a row.
fn may_end(failure: Option<&Failure>, code: u8) -> bool {
    let passing = |failure: &Failure| {
        failure.code == ErrorCode::StorageFailed || failure.message.contains("generations in succession failed")
    };
    code == exit::RETRY || failure.is_some_and(passing)
}
