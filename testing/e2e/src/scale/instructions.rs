//! Counts the instructions that the coordinator executes for its workers.
//!
//! Times depend on caches and on other processes, more so with many workers. The number of instructions does not, so it
//! shows whether the work per worker grows. valgrind counts the instructions, except for those of the kernel.

use super::settings;
use super::workers::{Rates, SimulatedWorkers};
use crate::cluster::coordinator_as;
use crate::tiny::Scene;
use anyhow::{Context, Result, ensure};
use serde::Serialize;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Under valgrind everything takes fifty times as long. Timeouts must not end the run, and heartbeats should not be
/// counted.
const LONG_TIMEOUTS: [&str; 5] = [
    "cluster.heartbeat_ms=1000000",
    "cluster.lease_ms=2000000",
    "cluster.progress_ms=3000000",
    "cluster.collective_ms=4000000",
    "cluster.load_ms=5000000",
];
/// Time in which exactly one step begins.
const ONE_STEP: (Duration, Rates) = (Duration::from_millis(100), Rates { steps: 1.0, requests: 0.0 });

/// Instructions that the coordinator executes per worker.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Instructions {
    /// Number of simulated workers.
    pub workers: usize,
    /// To let it join and open its session.
    pub join: f64,
    /// To form the first generation and send its first shard.
    pub form: f64,
    /// To process a step report, commit the step, and send the next shard.
    pub step: f64,
    /// To handle the loss of one worker and form the next generation.
    pub reform: f64,
}

/// Counts instructions for `workers` workers, with run directory `dir` in the scene.
///
/// # Errors
/// When valgrind is not installed, or a worker or the coordinator fails.
pub async fn count(scene: &Scene, dir: &str, workers: usize) -> Result<Instructions> {
    let settings = settings(scene, dir, workers)?;
    let settings: Vec<&str> = settings.iter().map(String::as_str).chain(LONG_TIMEOUTS).collect();
    let counts = scene.path(&format!("{dir}.instructions"));
    let (coordinator, url) = coordinator_as(scene, dir, &settings, |command| counted(&command, &counts))?;
    let mut counter = Counter { process: coordinator.id(), counts, taken: 0 };
    let each = |instructions: u64| instructions as f64 / workers as f64;

    counter.clear()?;
    let (mut simulated, _) = SimulatedWorkers::join(workers, &url).await?;
    let join = each(counter.take()?);
    simulated.form().await?;
    let form = each(counter.take()?);
    let (time, pace) = ONE_STEP;
    simulated.run_for(time, pace).await?;
    let step = each(counter.take()?);
    simulated.lose_one().await?;
    let reform = each(counter.take()?);
    simulated.disconnect_all().await?;
    Ok(Instructions { workers, join, form, step, reform })
}

/// The same command under valgrind, which writes its results to files that begin with `counts`.
fn counted(command: &Command, counts: &Path) -> Command {
    let mut counted = Command::new("valgrind");
    counted.args(["--tool=callgrind", "--quiet"]).arg(format!("--callgrind-out-file={}", counts.display()));
    counted.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => counted.env(name, value),
            None => counted.env_remove(name),
        };
    }
    if let Some(folder) = command.get_current_dir() {
        counted.current_dir(folder);
    }
    counted
}

/// A process under valgrind.
struct Counter {
    process: u32,
    counts: PathBuf,
    /// Number of results so far. Each is written to a separate file.
    taken: usize,
}

impl Counter {
    /// Resets the counter.
    fn clear(&self) -> Result<()> {
        self.control("--zero")
    }

    /// Instructions since the last reset or result.
    fn take(&mut self) -> Result<u64> {
        self.control("--dump")?;
        self.taken += 1;
        let file = format!("{}.{}", self.counts.display(), self.taken);
        let written = fs::read_to_string(&file).with_context(|| file.clone())?;
        let total = written.lines().find_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok());
        total.with_context(|| format!("{file}: no totals"))
    }

    fn control(&self, order: &str) -> Result<()> {
        let obeyed = Command::new("callgrind_control").arg(order).arg(self.process.to_string()).output()?;
        ensure!(obeyed.status.success(), "callgrind_control {order}: {}", String::from_utf8_lossy(&obeyed.stderr));
        Ok(())
    }
}
