//! Resource usage of a process, from `/proc`.

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::time::{Duration, Instant};

/// File descriptors that are not connections of workers.
const OWN: u64 = 64;

/// CPU usage of a thread, in seconds.
#[derive(Clone, Copy, Debug, Default)]
struct Cpu {
    /// Time on a core.
    ran: f64,
    /// Time waiting for a core.
    waited: f64,
}

/// A process at one moment.
#[derive(Clone, Debug)]
pub(super) struct Usage {
    process: u32,
    at: Instant,
    /// CPU usage of each thread since its start.
    threads: BTreeMap<OsString, Cpu>,
    /// Resident memory in bytes.
    pub(super) resident: u64,
    /// Number of open file descriptors.
    pub(super) descriptors: usize,
    /// Number of sockets among them.
    pub(super) sockets: usize,
}

impl Usage {
    /// Reads the current usage.
    ///
    /// # Errors
    /// When the process does not exist.
    pub(super) fn now(process: u32) -> Result<Self> {
        let links = fs::read_dir(format!("/proc/{process}/fd"))?.flatten().filter_map(|e| fs::read_link(e.path()).ok());
        let kinds: Vec<bool> = links.map(|link| link.to_string_lossy().starts_with("socket:")).collect();
        Ok(Self {
            process,
            threads: threads(process)?,
            at: Instant::now(),
            resident: resident(process)?,
            descriptors: kinds.len(),
            sockets: kinds.iter().filter(|socket| **socket).count(),
        })
    }

    /// Time since this moment.
    #[must_use]
    pub(super) fn age(&self) -> Duration {
        self.at.elapsed()
    }

    /// Average number of CPU cores used since then.
    ///
    /// # Errors
    /// When the process does not exist.
    pub(super) fn cores_since(&self) -> Result<f64> {
        Ok(self.cpu_since()? / self.at.elapsed().as_secs_f64())
    }

    /// CPU seconds since then.
    ///
    /// # Errors
    /// When the process does not exist.
    pub(super) fn cpu_since(&self) -> Result<f64> {
        self.since(|cpu| cpu.ran)
    }

    /// Seconds that threads have waited for a core since then, summed over all threads.
    ///
    /// # Errors
    /// When the process does not exist.
    pub(super) fn waited_since(&self) -> Result<f64> {
        self.since(|cpu| cpu.waited)
    }

    /// Threads that have ended in the meantime are missing; long-lived threads end with the process.
    fn since(&self, of: fn(&Cpu) -> f64) -> Result<f64> {
        let before = |thread| self.threads.get(thread).map_or(0.0, of);
        Ok(threads(self.process)?.iter().map(|(thread, cpu)| of(cpu) - before(thread)).sum())
    }
}

/// `/proc/PID/stat` counts in hundredths of a second, which is too coarse here.
fn threads(process: u32) -> Result<BTreeMap<OsString, Cpu>> {
    let mut threads = BTreeMap::new();
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = thread?;
        // A thread may end in the meantime.
        let Ok(statistics) = fs::read_to_string(thread.path().join("schedstat")) else { continue };
        let mut seconds =
            statistics.split_whitespace().map_while(|word| word.parse::<u64>().ok()).map(|ns| ns as f64 / 1e9);
        let (ran, waited) =
            seconds.next().zip(seconds.next()).context("/proc/PID/task/TID/schedstat begins with no numbers")?;
        threads.insert(thread.file_name(), Cpu { ran, waited });
    }
    Ok(threads)
}

fn resident(process: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS in /proc/PID/status")?;
    let kilobytes: u64 = line.trim().trim_end_matches("kB").trim().parse().context("VmRSS is no number")?;
    Ok(kilobytes * 1024)
}

/// Raises the limit of open files to allow a connection for each worker.
///
/// # Errors
/// When the system does not allow this.
pub fn room_for_connections(workers: usize) -> Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let needed = workers as u64 + OWN;
    ensure!(
        needed <= hard,
        "{workers} workers need {needed} file descriptors, and the hard limit is {hard}: ulimit -Hn"
    );
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}
