//! Starts local worker processes, watches them, and ends them.

use crate::admin::TOKEN;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_coordinator::reachable;
use ballast_coordinator::security::LocalAccess;
use ballast_runfile::{Cluster, Device, RunFile};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::task::JoinSet;

/// Number of log lines shown for a dead worker.
const TAIL_LINES: usize = 8;
/// Number of bytes at the end of the log that are read for this.
const TAIL_BYTES: u64 = 16 << 10;

/// A process that ends earlier than this after its start counts as a failed start.
const SHORT_LIFE: Duration = Duration::from_secs(30);
/// Number of consecutive failed starts that are allowed per worker.
const MAX_FAILED_STARTS: u32 = 3;

/// The worker processes of `ballast train` or of `--workers`. They are killed when this is dropped.
#[derive(Debug)]
pub(crate) struct LocalWorkers {
    running: JoinSet<Ended>,
    workers: Vec<LocalWorker>,
}

/// A local worker, whose process may be replaced.
#[derive(Debug)]
struct LocalWorker {
    command: Command,
    log: PathBuf,
    started: Instant,
    /// Number of consecutive failed starts.
    failed_starts: u32,
}

/// A worker process that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    number: usize,
    status: io::Result<ExitStatus>,
    log: PathBuf,
    /// Length of the log at the start of the process.
    log_start: u64,
    /// Number of consecutive failed starts of this worker, including this process.
    failed_starts: u32,
}

/// What happens after a worker process has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The worker is finished.
    Finished,
    /// A new process was started, for this reason.
    Replaced(String),
    /// A new process would fail too.
    Failed(Failure),
}

impl LocalWorkers {
    /// No local workers: all are started separately.
    pub(crate) fn none() -> Self {
        Self { running: JoinSet::new(), workers: Vec::new() }
    }

    /// Whether all workers are started separately.
    pub(crate) fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }

    /// Starts the workers for the coordinator at `address`, with their logs in `logs`.
    pub(crate) fn spawn(
        cluster: &Cluster,
        address: SocketAddr,
        access: &LocalAccess,
        logs: &Path,
    ) -> Result<Self, Failure> {
        let binary = std::env::current_exe()
            .map_err(|e| Failure::new(ErrorCode::Internal, format!("the path of this binary is not known: {e}")))?;
        std::fs::create_dir_all(logs).map_err(|e| failed(logs, &e))?;
        let worker = |number| LocalWorker {
            command: command(&binary, cluster, address, access, number),
            log: logs.join(format!("worker-{number}.log")),
            started: Instant::now(),
            failed_starts: 0,
        };
        let count = cluster.workers as usize;
        let mut all = Self { running: JoinSet::new(), workers: (0..count).map(worker).collect() };
        (0..count).try_for_each(|number| all.start(number))?;
        Ok(all)
    }

    /// Starts the process of a worker.
    fn start(&mut self, number: usize) -> Result<(), Failure> {
        let Some(worker) = self.workers.get_mut(number) else { return Ok(()) };
        let path = worker.log.clone();
        let log = OpenOptions::new().create(true).append(true).open(&path).map_err(|e| failed(&path, &e))?;
        let log_start = log.metadata().map_err(|e| failed(&path, &e))?.len();
        worker.command.stdout(log.try_clone().map_err(|e| failed(&path, &e))?).stderr(log);
        let mut child = worker.command.spawn().map_err(|e| failed(&path, &e))?;
        worker.started = Instant::now();
        let wait = async move { Ended { number, status: child.wait().await, log: path, log_start, failed_starts: 0 } };
        self.running.spawn(wait);
        Ok(())
    }

    /// Replaces a process that was killed or asks for a restart.
    pub(crate) fn replace(&mut self, ended: &mut Ended) -> Next {
        if ended.error_code() == Some(ErrorCode::TooSlow) {
            // It would not be admitted again.
            return Next::Finished;
        }
        let (Some(worker), true) = (self.workers.get_mut(ended.number), ended.can_be_restarted()) else {
            return ended.failure().map_or(Next::Finished, Next::Failed);
        };
        let short = worker.started.elapsed() < SHORT_LIFE;
        worker.failed_starts = if short { worker.failed_starts + 1 } else { 0 };
        ended.failed_starts = worker.failed_starts;
        let failure = ended.failure().unwrap_or_else(|| {
            Failure::new(ErrorCode::WorkerLost, format!("local worker {} left before the end", ended.number))
        });
        if worker.failed_starts > MAX_FAILED_STARTS {
            return Next::Failed(failure);
        }
        let how = failure.message.lines().next().unwrap_or_default().to_owned();
        self.start(ended.number).map_or_else(Next::Failed, |()| Next::Replaced(format!("started again: {how}")))
    }

    /// The next process that ends. Waits forever if none is running.
    pub(crate) async fn next_ended(&mut self) -> Ended {
        loop {
            match self.running.join_next().await {
                Some(Ok(ended)) => return ended,
                // Aborted by `kill`.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }

    /// Waits until all processes have ended, at most for `patience`, and kills the remaining ones.
    pub(crate) async fn wait_or_kill(&mut self, patience: Duration) -> Vec<Ended> {
        let mut all = Vec::new();
        let gather = async {
            while let Some(ended) = self.running.join_next().await {
                all.extend(ended.ok());
            }
        };
        if tokio::time::timeout(patience, gather).await.is_err() {
            tracing::warn!("workers still ran at the end and are killed");
        }
        self.kill().await;
        all
    }

    /// Kills all processes.
    pub(crate) async fn kill(&mut self) {
        self.running.shutdown().await;
    }
}

/// The address at which local workers reach the coordinator of a run, and what they need to be admitted.
pub(crate) fn access(run: &RunFile) -> Result<(IpAddr, LocalAccess), Failure> {
    // The address is valid, because the run file has been checked.
    let ip = run.cluster.address().map_or(Ipv4Addr::LOCALHOST.into(), |address| reachable(address).ip());
    Ok((ip, LocalAccess::of(&run.security, ip)?))
}

/// The command for worker `number`. If the run file does not set the number of threads, the workers share the cores of
/// this machine. On CUDA each worker has its own device.
fn command(binary: &Path, cluster: &Cluster, address: SocketAddr, access: &LocalAccess, number: usize) -> Command {
    let mut command = Command::new(binary);
    let scheme = if access.tls.is_some() { "https" } else { "http" };
    command.arg("worker").arg("--coordinator").arg(format!("{scheme}://{}", reachable(address)));
    command.arg("--name").arg(format!("local-{number}"));
    // Without this process there will be no coordinator to join again.
    command.args(["--rejoin-timeout", "0"]);
    if let Some(tls) = &access.tls {
        command.arg("--ca").arg(&tls.ca);
        if let Some(name) = tls.server_name {
            command.arg("--server-name").arg(name);
        }
        if let Some((certificate, key)) = &tls.identity {
            command.arg("--certificate").arg(certificate).arg("--private-key").arg(key);
        }
    }
    // The token is in the environment, because all users can read command lines. A token that was meant for this
    // process is removed.
    match &access.token {
        Some(token) => command.env(TOKEN, token.reveal()),
        None => command.env_remove(TOKEN),
    };
    if cluster.device == Device::Cuda {
        command.arg("--device").arg(format!("cuda:{number}"));
        // All workers are on this machine, so NCCL only needs the loopback interface.
        command.env("NCCL_SOCKET_IFNAME", "lo");
    }
    if cluster.threads == 0 {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        command.arg("--threads").arg(share(cores, cluster.workers as usize, number).to_string());
    }
    // A separate process group, so that Ctrl-C only reaches this process, which then stops the run in order.
    command.process_group(0).stdin(Stdio::null()).kill_on_drop(true);
    command
}

impl Ended {
    /// Whether the worker ended normally: with the run's exit code and without an error message.
    pub(crate) fn ended_normally(&self, exit_code: u8) -> bool {
        let code = self.status.as_ref().ok().and_then(ExitStatus::code);
        let tail = tail(&self.log, self.log_start).unwrap_or_default();
        code == Some(exit_code.into()) && !tail.iter().any(|line| parse_error_line(line).is_some())
    }

    /// The error code in the worker's last message.
    fn error_code(&self) -> Option<ErrorCode> {
        let tail = tail(&self.log, self.log_start).unwrap_or_default();
        tail.iter().rev().find_map(|line| parse_error_line(line)).map(|(code, _)| code)
    }

    /// Whether a new process may succeed: this one was killed, or had a temporary failure.
    fn can_be_restarted(&self) -> bool {
        let retry = Some(exit::RETRY.into());
        self.status.as_ref().is_ok_and(|status| status.signal().is_some() || status.code() == retry)
    }

    /// Why the worker ended, if it failed: its last error message, if there is one.
    pub(crate) fn failure(&self) -> Option<Failure> {
        let how = match &self.status {
            Ok(status) if status.success() || status.code() == Some(exit::RETRY.into()) => return None,
            Ok(status) => match (status.code(), status.signal()) {
                (Some(code), _) => format!("ended with exit code {code}"),
                (None, Some(signal)) => format!("was ended by signal {signal}"),
                (None, None) => "ended".to_owned(),
            },
            Err(error) => format!("cannot be watched ({error})"),
        };
        let tail = tail(&self.log, self.log_start).unwrap_or_default();
        let again = match self.failed_starts {
            0 | 1 => String::new(),
            times => format!(", {times} times in succession"),
        };
        let (number, log) = (self.number, self.log.display());
        if let Some((code, words)) = tail.iter().rev().find_map(|line| parse_error_line(line)) {
            return Some(Failure::new(code, format!("local worker {number}: {words}{again}; its log is {log}")));
        }
        let mut message = format!("local worker {number}: {how}{again}; the end of {log}:");
        for line in tail.iter().skip(tail.len().saturating_sub(TAIL_LINES)) {
            message = format!("{message}\n    | {line}");
        }
        Some(Failure::new(ErrorCode::WorkerLost, message))
    }
}

fn failed(what: &Path, error: &io::Error) -> Failure {
    Failure::new(ErrorCode::StorageFailed, format!("{}: {error}", what.display()))
}

/// Code and message of an error line printed by `ballast`, possibly with a timestamp.
fn parse_error_line(line: &str) -> Option<(ErrorCode, String)> {
    let (time, words) = line.split_once("error[")?;
    let (code, message) = words.split_once("]: ")?;
    if !(time.is_empty() || time.ends_with("Z ") && !time.trim_end().contains(' ')) {
        return None;
    }
    Some((code.parse().ok()?, message.to_owned()))
}

/// The last lines of a file after position `start`.
fn tail(path: &Path, start: u64) -> io::Result<Vec<String>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(start.max(length.saturating_sub(TAIL_BYTES))))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let mut lines: VecDeque<_> = text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect();
    if start < length.saturating_sub(TAIL_BYTES) {
        // The first line is incomplete.
        lines.pop_front();
    }
    Ok(lines.into())
}

/// Number of threads of worker `number` out of `count`, when `cores` cores are divided evenly; at least one.
pub(crate) fn share(cores: usize, count: usize, number: usize) -> usize {
    (cores / count + usize::from(number < cores % count)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_coordinator::security::LocalTls;
    use ballast_proto::security::Token;

    #[test]
    fn cores_are_shared_out() {
        let shares = |cores, count| (0..count).map(|n| share(cores, count, n)).collect::<Vec<_>>();
        assert_eq!(shares(2, 2), [1, 1]);
        assert_eq!(shares(8, 3), [3, 3, 2]);
        assert_eq!(shares(2, 3), [1, 1, 1]);
    }

    #[test]
    fn a_token_is_never_on_a_command_line() {
        let secret = "s3cret".repeat(8);
        let tls = LocalTls { ca: "server.pem".into(), server_name: None, identity: None };
        let access = LocalAccess { tls: Some(tls), token: Token::parse(&secret).ok() };
        let address = "0.0.0.0:70".parse().unwrap();
        let command = command(Path::new("ballast"), &Cluster::default(), address, &access, 0);
        let command = command.as_std();
        let arguments: Vec<_> = command.get_args().map(|a| a.to_str().unwrap()).collect();
        assert!(arguments.starts_with(&["worker", "--coordinator", "https://127.0.0.1:70"]), "{arguments:?}");
        assert!(arguments.windows(2).any(|pair| pair == ["--ca", "server.pem"]), "{arguments:?}");
        assert!(arguments.iter().all(|argument| !argument.contains("s3cret")), "{arguments:?}");
        let told = command.get_envs().find(|(name, _)| *name == TOKEN).and_then(|(_, value)| value);
        assert_eq!(told.and_then(|value| value.to_str()), Some(secret.as_str()));
    }

    #[test]
    fn a_worker_that_is_not_let_in_again_is_not_started_again() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("worker-0.log");
        let command = Command::new(directory.path().join("not there"));
        let worker = LocalWorker { command, log: log.clone(), started: Instant::now(), failed_starts: 0 };
        let mut workers = LocalWorkers { running: JoinSet::new(), workers: vec![worker] };
        let mut next = |words: &str| {
            std::fs::write(&log, words).unwrap();
            let status = Ok(ExitStatus::from_raw(75 << 8));
            workers.replace(&mut Ended { number: 0, status, log: log.clone(), log_start: 0, failed_starts: 0 })
        };
        assert_eq!(next("error[B4018]: worker 1 (local-0) is slow\n"), Next::Finished);
        assert!(matches!(next("error[B4007]: a worker left the run\n"), Next::Failed(_)), "it was to be started");
    }

    #[test]
    fn a_dead_worker_is_told_in_its_own_words() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("worker-1.log");
        let earlier = "error[B3001]: of an earlier run\n";
        let text = "loading\n2026-12-22T03:00:00Z error[B6003]: out of memory\n  help: ballast explain B6003\n";
        std::fs::write(&log, format!("{earlier}{text}")).unwrap();
        let ended =
            |status, log_start| Ended { number: 1, status: Ok(status), log: log.clone(), log_start, failed_starts: 0 };
        let failure = ended(ExitStatus::from_raw(1 << 8), earlier.len() as u64).failure().unwrap();
        assert_eq!(failure.code, ErrorCode::OutOfMemory);
        assert_eq!(failure.message, format!("local worker 1: out of memory; its log is {}", log.display()));
        std::fs::write(&log, format!("{earlier}loading\n")).unwrap();
        let silent = ended(ExitStatus::from_raw(1 << 8), earlier.len() as u64).failure().unwrap();
        assert!(silent.message.starts_with("local worker 1: ended with exit code 1; the end of "), "{silent}");
        assert!(silent.message.ends_with(":\n    | loading") && !silent.message.contains("earlier"), "{silent}");
        std::fs::write(&log, format!("{earlier}{text}")).unwrap();

        let killed = ended(ExitStatus::from_raw(9), (earlier.len() + text.len()) as u64).failure().unwrap();
        assert_eq!(killed.code, ErrorCode::WorkerLost);
        assert!(killed.message.contains("was ended by signal 9"), "{killed}");
        assert!(ended(ExitStatus::from_raw(0), 0).failure().is_none());
        let silent = ended(ExitStatus::from_raw(1 << 8), (earlier.len() + text.len()) as u64);
        assert!(silent.ended_normally(1) && !silent.ended_normally(75));
        assert!(!ended(ExitStatus::from_raw(1 << 8), 0).ended_normally(1), "it failed by itself");
        assert!(ended(ExitStatus::from_raw(75 << 8), 0).failure().is_none());
    }
}
