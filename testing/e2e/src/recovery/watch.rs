//! A run of three workers with failures, observed through the output of its coordinator.

use super::Sample;
use crate::cluster::{coordinator, worker};
use crate::process::Process;
use crate::tiny::Scene;
use anyhow::Result;
use nix::sys::signal::Signal;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The run's lease.
pub const LEASE: Duration = Duration::from_secs(5);
const WORKERS: usize = 3;
const SETTINGS: [&str; 5] = [
    "cluster.workers=3",
    "cluster.lease_ms=5000",
    "cluster.gather_ms=1000",
    "train.max_steps=1000000",
    "train.epochs=1000000",
];

/// The measured durations.
#[derive(Debug, Default)]
pub struct Measured {
    /// From SIGKILL to the next durable step, including the repeated step.
    pub killed: Sample,
    /// From SIGSTOP to the next durable step.
    pub hung: Sample,
    /// Duration of a step with the remaining workers.
    pub step: Sample,
    /// From the start of a replacement until it has loaded its model.
    pub loaded: Sample,
    /// From then until the generation with it starts.
    pub rejoined: Sample,
    /// From then until the first durable step of that generation.
    pub replaced: Sample,
}

/// A run under observation.
pub struct Watch<'a> {
    scene: &'a Scene,
    coordinator: Process,
    url: String,
    workers: Vec<Process>,
    started: usize,
    moments: ChaCha8Rng,
    measured: Measured,
}

/// A line of the coordinator.
#[derive(Clone, Copy)]
struct Line {
    /// The number of the line.
    line: usize,
    /// Its arrival time.
    at: Instant,
}

impl<'a> Watch<'a> {
    /// Starts a run and waits until it trains.
    ///
    /// # Errors
    /// When it does not start.
    pub fn new(scene: &'a Scene, seed: u64) -> Result<Self> {
        let (coordinator, url) = coordinator(scene, "run", &SETTINGS)?;
        let moments = ChaCha8Rng::seed_from_u64(seed);
        let (workers, measured) = (Vec::new(), Measured::default());
        let mut watch = Self { scene, coordinator, url, workers, started: 0, moments, measured };
        for _ in 0..WORKERS {
            watch.start()?;
        }
        watch.coordinator.line_with("step 3/")?;
        Ok(watch)
    }

    /// Causes `kills` failures with SIGKILL, then `stops` failures with SIGSTOP.
    ///
    /// # Errors
    /// When training does not continue.
    pub fn cause_failures(mut self, kills: usize, stops: usize) -> Result<Measured> {
        for _ in 0..kills {
            let lost = self.fail_worker(Signal::SIGKILL)?;
            self.measured.killed.take(lost);
        }
        for _ in 0..stops {
            let lost = self.fail_worker(Signal::SIGSTOP)?;
            self.measured.hung.take(lost);
        }
        Ok(self.measured)
    }

    fn start(&mut self) -> Result<String> {
        self.started += 1;
        let name = format!("w{}", self.started);
        self.workers.push(worker(self.scene, &name, &self.url, &["--name", &name])?);
        Ok(name)
    }

    /// Kills or stops the oldest worker and replaces it. Returns the time until the remaining workers complete a step.
    fn fail_worker(&mut self, signal: Signal) -> Result<Duration> {
        self.moment()?;
        let victim = self.workers.remove(0);
        let from = self.coordinator.lines();
        let struck = Instant::now();
        victim.signal(signal)?;
        let durable = self.first_step_of_a_generation(from)?;
        let next = self.step_from(durable.line + 1)?;
        self.measured.step.take(next.at - durable.at);
        // A stopped worker is killed when its handle is dropped.
        drop(victim);
        self.replace()?;
        Ok(durable.at.saturating_duration_since(struck))
    }

    fn replace(&mut self) -> Result<()> {
        let (from, started) = (self.coordinator.lines(), Instant::now());
        let name = self.start()?;
        let ready = format!("({name}) is ready");
        let loaded = self.seen(from, |line| line.contains(&ready))?;
        let everyone = format!(": {WORKERS} workers");
        let rejoined = self.seen(loaded.line, |line| line.contains(&everyone))?;
        let trains = self.first_step_of_a_generation(rejoined.line)?;
        self.measured.loaded.take(loaded.at - started);
        self.measured.rejoined.take(rejoined.at - loaded.at);
        self.measured.replaced.take(trains.at - loaded.at);
        Ok(())
    }

    /// Waits for a random time within a step.
    fn moment(&mut self) -> Result<()> {
        let first = self.step_from(self.coordinator.lines())?;
        let second = self.step_from(first.line + 1)?;
        let share = f64::from(self.moments.next_u32()) / f64::from(u32::MAX);
        std::thread::sleep((second.at - first.at).mul_f64(share));
        Ok(())
    }

    /// The first durable step of the next generation, searching from line `from` on.
    fn first_step_of_a_generation(&self, from: usize) -> Result<Line> {
        let formed = Cell::new(0);
        // After a line such as `generation 1.2: 2 workers, 17 steps done`, steps of the previous generation may
        // still become durable.
        let generation = self.seen(from, |line| {
            let done = line.strip_prefix("generation ").and_then(|rest| rest.rsplit_once(", "));
            done.inspect(|(_, done)| formed.set(number(done))).is_some()
        })?;
        self.seen(generation.line, |line| line.strip_prefix("step ").is_some_and(|rest| number(rest) > formed.get()))
    }

    fn step_from(&self, from: usize) -> Result<Line> {
        self.seen(from, |line| line.starts_with("step "))
    }

    fn seen(&self, from: usize, wanted: impl Fn(&str) -> bool) -> Result<Line> {
        let (line, at) = self.coordinator.line_from(from, wanted)?;
        Ok(Line { line, at })
    }
}

/// The number at the start of a text.
fn number(text: &str) -> u64 {
    let digits: String = text.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or(0)
}
