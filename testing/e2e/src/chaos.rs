//! Trains while processes are killed, stopped and terminated at random, until enough faults have happened.
//!
//! Every process starts with a fault drawn from the seed: a signal that it sends to itself at a certain point
//! (`ballast_common::fault`). Sometimes all workers are killed at once. Processes that end are replaced.

mod fault_counts;

pub use fault_counts::{FaultCounts, Place};

use crate::cluster::free_port;
use crate::process::{Process, send};
use crate::tiny::Scene;
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use std::time::{Duration, Instant};

/// Number of workers of the run.
const WORKERS: usize = 3;
/// Polling interval.
const POLL: Duration = Duration::from_millis(5);
/// The run is stuck if there is no step for this long.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Settings of every run. Leases are short, so that stopped processes lose theirs.
const CLUSTER: [&str; 6] = [
    "cluster.workers=3",
    "cluster.heartbeat_ms=100",
    "cluster.lease_ms=1000",
    "cluster.gather_ms=400",
    "checkpoint.every=7",
    "lora.dropout=0.1",
];

/// Random choices from a seed.
struct Random(ChaCha8Rng);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn choose<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// Trains without faults, and returns the adapter's SHA-256.
///
/// # Errors
/// When training fails.
pub fn train_without_faults(scene: &Scene, dir: &str, workers: usize, steps: u64) -> Result<String> {
    let (workers, steps) = (format!("cluster.workers={workers}"), format!("train.max_steps={steps}"));
    scene.train(dir, &[CLUSTER[4], CLUSTER[5], &workers, &steps])
}

/// Trains with faults to the end. Returns the faults, and an error if the run fails or gets stuck, or a process fails.
pub fn train_with_faults(scene: &Scene, dir: &str, seed: u64, steps: u64) -> (FaultCounts, Result<()>) {
    match FaultyRun::new(scene, dir, seed, steps) {
        Ok(mut run) => {
            let trained = run.train();
            (run.counts, trained)
        }
        Err(error) => (FaultCounts::default(), Err(error)),
    }
}

/// A run with faults.
struct FaultyRun<'a> {
    scene: &'a Scene,
    dir: &'a str,
    steps: u64,
    random: Random,
    port: u16,
    coordinator: Process,
    /// Number of output lines of the coordinator that were read.
    read: usize,
    workers: Vec<Worker>,
    started: u64,
    step: u64,
    last_progress: Instant,
    /// The run's generations, each with the time of its log line.
    generations: Vec<(Instant, (u64, u64))>,
    /// Step at which all workers are killed.
    kill_all_at: u64,
    counts: FaultCounts,
}

struct Worker {
    process: Process,
    read: usize,
    /// When to continue it, if it is stopped.
    continue_at: Option<Instant>,
}

impl<'a> FaultyRun<'a> {
    fn new(scene: &'a Scene, dir: &'a str, seed: u64, steps: u64) -> Result<Self> {
        let mut random = Random(ChaCha8Rng::seed_from_u64(seed));
        let port = free_port()?;
        let coordinator = coordinator(scene, dir, port, steps, &mut random, 0)?;
        let kill_all_at = 20 + random.below(40);
        Ok(Self {
            scene,
            dir,
            steps,
            random,
            port,
            coordinator,
            read: 0,
            workers: Vec::new(),
            started: 0,
            step: 0,
            last_progress: Instant::now(),
            generations: Vec::new(),
            kill_all_at,
            counts: FaultCounts::default(),
        })
    }

    /// The generation at a time.
    fn place(&self, at: Instant) -> Place {
        let newest = self.generations.iter().rev().find(|(formed, _)| *formed <= at);
        Place { run: self.dir.to_owned(), generation: newest.map_or((0, 0), |(_, generation)| *generation) }
    }

    fn train(&mut self) -> Result<()> {
        loop {
            if self.watch_coordinator()? {
                break;
            }
            self.watch_workers()?;
            while self.workers.len() < WORKERS {
                self.start_worker()?;
            }
            if self.step >= self.kill_all_at {
                self.kill_all_workers()?;
            }
            ensure!(
                self.last_progress.elapsed() < TIMEOUT,
                "no step for {TIMEOUT:?} after step {} in {}",
                self.step,
                self.place(Instant::now())
            );
            std::thread::sleep(POLL);
        }
        for worker in &mut self.workers {
            // Workers that are stopped or disconnected at the end leave by themselves, or are killed with this process.
            let _ = worker.process.signal(Signal::SIGCONT);
        }
        Ok(())
    }

    /// Reads the coordinator's output, and restarts it after a fault. Returns whether the run is complete.
    fn watch_coordinator(&mut self) -> Result<bool> {
        let ended = self.coordinator.ended()?;
        let lines = self.coordinator.output().from(self.read);
        self.read += lines.len();
        for (at, line) in &lines {
            if let Some((step, _)) = line.strip_prefix("step ").and_then(|rest| rest.split_once('/')) {
                self.step = step.parse()?;
                self.last_progress = Instant::now();
            } else if let Some(generation) = formed(line) {
                self.generations.push((*at, generation));
                self.counts.generations.insert(self.place(*at));
            } else if let Some(point) = fault_point(line) {
                self.counts.count("coordinator killed", point, self.place(*at));
            }
        }
        match ended {
            None => Ok(false),
            Some(0) => Ok(true),
            Some(killed) if killed == 128 + Signal::SIGKILL as i32 => {
                self.coordinator =
                    coordinator(self.scene, self.dir, self.port, self.steps, &mut self.random, self.step)?;
                self.read = 0;
                self.last_progress = Instant::now();
                Ok(false)
            }
            Some(code) => bail!("the coordinator ended with {code}:\n{}", self.coordinator.printed()),
        }
    }

    fn watch_workers(&mut self) -> Result<()> {
        for mut worker in std::mem::take(&mut self.workers) {
            let ended = worker.process.ended()?;
            let lines = worker.process.output().from(worker.read);
            worker.read += lines.len();
            for (at, line) in &lines {
                if let Some(point) = fault_point(line) {
                    let how = if line.contains("SIGKILL") {
                        "worker killed"
                    } else if line.contains("SIGSTOP") {
                        "worker stopped"
                    } else {
                        "worker drained"
                    };
                    self.counts.count(how, point, self.place(*at));
                }
            }
            match ended {
                None => {
                    if worker.process.is_stopped()? {
                        // Some continue before their lease ends, some after.
                        let pause = Duration::from_millis(100 + self.random.below(2500));
                        let continue_at = *worker.continue_at.get_or_insert_with(|| Instant::now() + pause);
                        if Instant::now() >= continue_at {
                            worker.process.signal(Signal::SIGCONT)?;
                            worker.continue_at = None;
                        }
                    }
                    self.workers.push(worker);
                }
                // Finished, terminated, refused because its predecessor was still a member, or killed.
                Some(0 | 75) => {}
                Some(killed) if killed == 128 + Signal::SIGKILL as i32 => {}
                Some(code) => bail!("a worker ended with {code}:\n{}", worker.process.printed()),
            }
        }
        Ok(())
    }

    fn start_worker(&mut self) -> Result<()> {
        self.started += 1;
        self.counts.joins += 1;
        let point = self.random.choose(&["compute", "reduce", "apply", "report", "upload"]);
        let step = self.step + 1 + self.random.below(12);
        let fault = match self.random.below(10) {
            0..=4 => format!("kill@{point}:{step}"),
            5 | 6 => format!("stop@{point}:{step}"),
            7 | 8 => format!("term@{point}:{step}"),
            _ => String::new(),
        };
        let mut command = self.scene.ballast("worker");
        command.env("BALLAST_FAULT", fault).args(["--coordinator", &format!("http://127.0.0.1:{}", self.port)]);
        let process = self.scene.start(&format!("{} worker {}", self.dir, self.started), &mut command)?;
        self.workers.push(Worker { process, read: 0, continue_at: None });
        Ok(())
    }

    fn kill_all_workers(&mut self) -> Result<()> {
        for worker in &self.workers {
            // The process may have just ended.
            let _ = send(worker.process.id(), Signal::SIGKILL);
        }
        self.counts.count("all workers killed", "anywhere", self.place(Instant::now()));
        self.kill_all_at = self.step + 30 + self.random.below(60);
        Ok(())
    }
}

/// Starts the coordinator, which will be killed some time after `step`.
fn coordinator(scene: &Scene, dir: &str, port: u16, steps: u64, random: &mut Random, step: u64) -> Result<Process> {
    let (bind, steps) = (format!("cluster.bind=127.0.0.1:{port}"), format!("train.max_steps={steps}"));
    let settings: Vec<&str> = CLUSTER.into_iter().chain([&*bind, &*steps]).collect();
    let point = random.choose(&["commit", "committed", "checkpoint", "manifest"]);
    let mut command = scene.run("coordinator", dir, &settings);
    command.env("BALLAST_FAULT", format!("kill@{point}:{}", step + 15 + random.below(40)));
    scene.start(&format!("{dir} coordinator"), &mut command).context("the coordinator")
}

/// The generation that a line of the coordinator announces.
fn formed(line: &str) -> Option<(u64, u64)> {
    let (generation, _) = line.strip_prefix("generation ")?.split_once(':')?;
    let (term, number) = generation.split_once('.')?;
    Some((term.parse().ok()?, number.parse().ok()?))
}

/// The point at which a process reports its fault.
fn fault_point(line: &str) -> Option<&str> {
    let (_, place) = line.strip_prefix("fault: ")?.split_once(" at ")?;
    place.split_once(',').map(|(point, _)| point)
}
