//! Real `ballast` processes, watched by what they print. None outlives the process that started it ([`keeper`]).

mod hangup;
mod keeper;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader, PipeReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// Timeout for everything, far longer than anything takes.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// Polling interval.
const POLL: Duration = Duration::from_millis(5);

/// The `ballast` binary of this build, which is next to the test executable, or the one in `BALLAST_E2E_BINARY`.
///
/// # Errors
/// When it was not built, or is older than its sources (except in `BALLAST_E2E_BINARY`).
pub fn binary() -> Result<PathBuf> {
    if let Some(named) = std::env::var_os("BALLAST_E2E_BINARY") {
        return Ok(named.into());
    }
    let test = std::env::current_exe()?;
    let folder = test.parent().and_then(Path::parent).context("the test executable lies nowhere")?;
    let binary = folder.join("ballast");
    let build = "run `cargo build -p ballast-cli` (with the profile of the tests) first";
    let built = fs::metadata(&binary).and_then(|m| m.modified());
    let built = built.with_context(|| format!("{} is missing: {build}", binary.display()))?;
    for source in sources(&binary) {
        let newer = fs::metadata(&source).and_then(|m| m.modified()).is_ok_and(|changed| changed > built);
        ensure!(!newer, "{} is older than {source}: {build}", binary.display());
    }
    Ok(binary)
}

/// The build name of a binary. Workers must have the same build name as their coordinator.
///
/// # Errors
/// When the binary cannot be run.
pub fn build(binary: &Path) -> Result<String> {
    let output = Command::new(binary).arg("--version").output().with_context(|| binary.display().to_string())?;
    let version = String::from_utf8(output.stdout)?;
    version
        .trim_end()
        .strip_prefix("ballast ")
        .map(str::to_owned)
        .with_context(|| format!("not a version: {version:?}"))
}

/// The source files of the binary, as listed by `cargo build`. If `cargo test` of the workspace built it, there is no
/// list, but cargo keeps it up to date then.
fn sources(binary: &Path) -> Vec<String> {
    let list = fs::read_to_string(binary.with_extension("d")).unwrap_or_default();
    let sources = list.split_once(": ").map_or("", |(_, sources)| sources).replace("\\ ", "\0");
    let sources = sources.split_whitespace().map(|source| source.replace('\0', " "));
    // After a commit its revision is out of date, which does not matter for tests.
    sources.filter(|source| !source.contains("/.git/")).collect()
}

/// A running process. It is killed when dropped.
pub struct Process {
    name: String,
    child: Child,
    output: Printed,
    ended: Option<ExitStatus>,
}

/// The output of a process, shared so that it can be read later.
#[derive(Clone, Default)]
pub struct Printed(Arc<Output>);

/// Lines of standard output and standard error, in order of arrival and without their timestamps.
#[derive(Default)]
struct Output {
    state: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Default)]
struct Lines {
    lines: Vec<String>,
    /// Arrival time of each line.
    times: Vec<Instant>,
    closed: bool,
}

impl Process {
    /// Starts a command in a process group of its own.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(name: &str, command: &mut Command) -> Result<Self> {
        hangup::reaches_others();
        let (reader, writer) = std::io::pipe()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
        let child = command.spawn().with_context(|| format!("{name}: {command:?}"))?;
        keeper::started(child.id());
        // The command holds the writing ends of the pipe and would keep it open.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let output = Printed::default();
        let collecting = Arc::clone(&output.0);
        thread::spawn(move || collecting.collect(reader));
        Ok(Self { name: name.to_owned(), child, output, ended: None })
    }

    /// Process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit code, or 128 plus the number of the signal that killed it; `None` while it is running.
    ///
    /// # Errors
    /// When the status cannot be read.
    pub fn ended(&mut self) -> Result<Option<i32>> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait()?;
            self.ended.inspect(|_| keeper::ended(self.id()));
        }
        Ok(self.ended.map(|status| status.code().or_else(|| status.signal().map(|s| 128 + s)).unwrap_or(-1)))
    }

    /// Whether the process is stopped, for example by SIGSTOP.
    ///
    /// # Errors
    /// When `/proc` cannot be read.
    pub fn is_stopped(&self) -> Result<bool> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.id()))?;
        // The state follows the command name, which is in parentheses.
        Ok(stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with(['T', 't'])))
    }

    /// Waits for the first line that `wanted` accepts, including earlier output.
    ///
    /// # Errors
    /// When the process ends without such a line, or on a timeout.
    pub fn line(&self, wanted: impl Fn(&str) -> bool) -> Result<String> {
        let deadline = Instant::now() + PATIENCE;
        let mut state = self.output.0.lock();
        let mut seen = 0;
        loop {
            if let Some(line) = state.lines[seen..].iter().find(|line| wanted(line)) {
                return Ok(line.clone());
            }
            seen = state.lines.len();
            ensure!(!state.closed, "{} ended without the awaited line", self.name);
            let left = deadline.saturating_duration_since(Instant::now());
            ensure!(!left.is_zero(), "{} did not print the awaited line in {PATIENCE:?}", self.name);
            state = self.output.0.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Like [`Process::line`], but starts at line number `from`. Returns the line's number and arrival time.
    ///
    /// # Errors
    /// Like [`Process::line`].
    pub fn line_from(&self, from: usize, wanted: impl Fn(&str) -> bool) -> Result<(usize, Instant)> {
        let deadline = Instant::now() + PATIENCE;
        let mut state = self.output.0.lock();
        let mut seen = from;
        loop {
            while let Some(line) = state.lines.get(seen) {
                if wanted(line) {
                    return Ok((seen, state.times[seen]));
                }
                seen += 1;
            }
            ensure!(!state.closed, "{} ended without the awaited line", self.name);
            let left = deadline.saturating_duration_since(Instant::now());
            ensure!(!left.is_zero(), "{} did not print the awaited line in {PATIENCE:?}", self.name);
            state = self.output.0.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Arrival times of all lines that `wanted` accepts.
    #[must_use]
    pub fn times(&self, wanted: impl Fn(&str) -> bool) -> Vec<Instant> {
        let state = self.output.0.lock();
        state.lines.iter().zip(&state.times).filter(|(line, _)| wanted(line)).map(|(_, time)| *time).collect()
    }

    /// Number of lines so far.
    #[must_use]
    pub fn lines(&self) -> usize {
        self.output.0.lock().lines.len()
    }

    /// Waits for a line that contains `text`.
    ///
    /// # Errors
    /// Like [`Process::line`].
    pub fn line_with(&self, text: &str) -> Result<String> {
        self.line(|line| line.contains(text)).with_context(|| format!("awaiting {text:?}"))
    }

    /// Waits for the end. Returns the exit code, or 128 plus the number of the signal that killed it.
    ///
    /// # Errors
    /// On a timeout.
    pub fn exit_code(&mut self) -> Result<i32> {
        self.exit_code_within(PATIENCE)
    }

    /// Like [`Process::exit_code`], with another timeout.
    ///
    /// # Errors
    /// On a timeout.
    pub fn exit_code_within(&mut self, patience: Duration) -> Result<i32> {
        let name = self.name.clone();
        let status = until_within(patience, &format!("{name} to end"), || Ok(self.child.try_wait()?))?;
        self.ended = Some(status);
        keeper::ended(self.id());
        status.code().or_else(|| status.signal().map(|signal| 128 + signal)).context("no exit status")
    }

    /// The output, which can still be read after the process has ended.
    #[must_use]
    pub fn output(&self) -> Printed {
        self.output.clone()
    }

    /// All output, after the process has ended.
    #[must_use]
    pub fn printed(&self) -> String {
        let deadline = Instant::now() + PATIENCE;
        let mut state = self.output.0.lock();
        while !state.closed && Instant::now() < deadline {
            state = self.output.0.changed.wait_timeout(state, POLL).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.lines.join("\n")
    }

    /// Sends a signal to the process, but not to its group.
    ///
    /// # Errors
    /// When the process does not exist.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        send(self.id(), signal)
    }
}

/// Sends a signal to a process.
///
/// # Errors
/// When the process does not exist.
pub fn send(process: u32, signal: Signal) -> Result<()> {
    kill(Pid::from_raw(process as i32), signal).with_context(|| format!("{signal} to process {process}"))
}

/// Ids of the processes that have all `words` as arguments.
///
/// # Errors
/// When `/proc` cannot be read.
pub fn with_arguments(words: &[&str]) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(process) = entry?.file_name().to_string_lossy().parse() else { continue };
        // A process may end in the meantime.
        let Ok(line) = fs::read_to_string(format!("/proc/{process}/cmdline")) else { continue };
        let arguments: Vec<&str> = line.split('\0').collect();
        if words.iter().all(|word| arguments.contains(word)) {
            found.push(process);
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Calls `ask` repeatedly until it returns a value.
///
/// # Errors
/// When `ask` fails, or on a timeout.
pub fn until<T>(what: &str, ask: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    until_within(PATIENCE, what, ask)
}

fn until_within<T>(patience: Duration, what: &str, mut ask: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + patience;
    loop {
        if let Some(answer) = ask()? {
            return Ok(answer);
        }
        if Instant::now() >= deadline {
            bail!("waited {patience:?} for {what}");
        }
        thread::sleep(POLL);
    }
}

impl Printed {
    /// Lines from number `line` on, with their arrival times.
    #[must_use]
    pub fn from(&self, line: usize) -> Vec<(Instant, String)> {
        let state = self.0.lock();
        state.times.iter().copied().zip(state.lines.iter().cloned()).skip(line).collect()
    }

    /// All lines so far.
    #[must_use]
    pub fn so_far(&self) -> String {
        self.0.lock().lines.join("\n")
    }
}

/// Removes a timestamp such as `2026-12-22T03:00:00Z ` from the start of a line.
fn without_time(line: &str) -> &str {
    let is_time = |word: &str| word.len() >= 20 && word.ends_with('Z') && word.as_bytes()[10] == b'T';
    line.split_once(' ').filter(|(word, _)| is_time(word)).map_or(line, |(_, rest)| rest.trim_start())
}

impl Output {
    fn collect(&self, reader: PipeReader) {
        let mut reader = BufReader::new(reader);
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
            let text = without_time(String::from_utf8_lossy(&line).trim_end()).to_owned();
            self.change(|state| {
                state.lines.push(text);
                state.times.push(Instant::now());
            });
            line.clear();
        }
        self.change(|state| state.closed = true);
    }

    fn change(&self, change: impl FnOnce(&mut Lines)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.ended.is_none() {
            let _ = self.child.kill();
            let _ = self.child.wait();
            keeper::ended(self.id());
        }
    }
}
