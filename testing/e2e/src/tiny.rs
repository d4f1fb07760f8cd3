//! Small runs on random models; everything else is real.

use crate::losses;
use crate::planned::Planned;
use crate::process::{Printed, Process, binary};
use crate::timeline::timeline;
use anyhow::{Context, Result, ensure};
use ballast_runfile as runfile;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use tempfile::TempDir;

/// The run file of most tests.
pub const TINY: &str = "tiny.toml";
/// The run file with reference losses from PEFT ([`crate::losses`]): heads of size 64, weights stored as bf16.
pub const SMALL: &str = "small.toml";

/// The folder of one test, with the directories of its runs. All runs use the same run file.
pub struct Scene {
    run_file: PathBuf,
    folder: TempDir,
    binary: PathBuf,
    /// Output of the test's processes, with their names.
    output: Mutex<Vec<(String, Printed)>>,
    /// Names of the runs that passed all checks.
    proven: Mutex<Vec<String>>,
}

/// Prefix of process names that are left out of the common log.
const UNDISTURBED: &str = "undisturbed ";
/// If this environment variable is set, each test prints a common log of its processes.
const TIMELINE: &str = "BALLAST_TEST_TIMELINE";

/// Runs a test with the run file [`TINY`].
///
/// # Errors
/// Those of [`play_on`].
pub fn play<T>(test: impl FnOnce(&Scene) -> Result<T>) -> Result<T> {
    play_on(TINY, test)
}

/// Runs a test in a new scene. If it fails, all output and logs of its processes are printed.
///
/// # Errors
/// Those of the test, and when the folder cannot be created.
pub fn play_on<T>(run_file: impl AsRef<Path>, test: impl FnOnce(&Scene) -> Result<T>) -> Result<T> {
    let scene = Scene::new(fixture(run_file))?;
    let result = test(&scene);
    if result.is_err() {
        scene.show();
    } else if std::env::var_os(TIMELINE).is_some() {
        println!("{}", scene.timeline());
    }
    result
}

/// Path of a file in the fixtures folder.
#[must_use]
pub fn fixture(name: impl AsRef<Path>) -> PathBuf {
    // Cargo sets this variable for tests. It can also be set by hand to run a test without cargo.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("fixtures").join(name)
}

impl Scene {
    fn new(run_file: PathBuf) -> Result<Self> {
        let (folder, binary) = (tempfile::tempdir()?, binary()?);
        Ok(Self { run_file, folder, binary, output: Mutex::default(), proven: Mutex::default() })
    }

    /// The steps that the run file trains.
    ///
    /// # Errors
    /// When the run file or its data are invalid.
    pub fn planned(&self) -> Result<Planned> {
        let cache = ("data.cache_dir".to_owned(), self.path("cache").display().to_string());
        Planned::of(runfile::load(&self.run_file, &[cache], &[])?.run)
    }

    /// A path in the test's folder.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// `ballast` with a subcommand, in the test's folder and without settings from the environment.
    #[must_use]
    pub fn ballast(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg(subcommand).current_dir(self.folder.path());
        for (key, _) in std::env::vars().filter(|(key, _)| key.starts_with("BALLAST")) {
            command.env_remove(key);
        }
        command
    }

    /// The output of `ballast audit` for a run directory.
    ///
    /// # Errors
    /// When the audit fails.
    pub fn audit(&self, dir: &str) -> Result<Value> {
        let output = self.ballast("audit").args([dir, "--json"]).output().context("ballast audit")?;
        ensure!(output.status.success(), "ballast audit {dir}:\n{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// `ballast SUBCOMMAND RUN.toml --set run.dir=DIR --set ...`.
    #[must_use]
    pub fn run(&self, subcommand: &str, dir: &str, settings: &[&str]) -> Command {
        let mut command = self.ballast(subcommand);
        let folders = [("run.dir", dir), ("data.cache_dir", "cache")];
        let folders = folders.map(|(key, folder)| format!("{key}={}", self.path(folder).display()));
        command.arg(&self.run_file);
        for setting in folders.iter().map(String::as_str).chain(settings.iter().copied()) {
            command.args(["--set", setting]);
        }
        command
    }

    /// Starts a command and records its output.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(&self, name: &str, command: &mut Command) -> Result<Process> {
        let process = Process::start(name, command)?;
        let mut output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        output.push((name.to_owned(), process.output()));
        Ok(process)
    }

    /// Starts `ballast train` with a run directory.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start_train(&self, dir: &str, settings: &[&str]) -> Result<Process> {
        self.start(&format!("train {dir}"), &mut self.run("train", dir, settings))
    }

    /// Trains to the end and returns the adapter's SHA-256.
    ///
    /// # Errors
    /// When training does not end with exit code 0.
    pub fn train(&self, dir: &str, settings: &[&str]) -> Result<String> {
        let mut process = self.start(&format!("{UNDISTURBED}{dir}"), &mut self.run("train", dir, settings))?;
        let code = process.exit_code()?;
        ensure!(code == 0, "train {dir} {settings:?} ended with {code}:\n{}", process.printed());
        self.adapter_sha256(dir)
    }

    /// Checks that a run has the expected adapter, and that its ledger accounts for every sample.
    ///
    /// # Errors
    /// When a check fails.
    pub fn check_run(&self, dir: &str, expected: &str) -> Result<()> {
        let found = self.adapter_sha256(dir)?;
        ensure!(found == expected, "{dir}: the adapter is {found}, and that of an undisturbed run {expected}");
        self.audit(dir)?;
        self.proven.lock().unwrap_or_else(PoisonError::into_inner).push(dir.to_owned());
        Ok(())
    }

    /// SHA-256 (hex) of a run's adapter.
    ///
    /// # Errors
    /// When there is no adapter.
    pub fn adapter_sha256(&self, dir: &str) -> Result<String> {
        let file = self.path(dir).join("adapter").join("adapter_model.safetensors");
        let bytes = fs::read(&file).with_context(|| file.display().to_string())?;
        Ok(hex::encode(Sha256::digest(bytes)))
    }

    /// The loss of every step of a run, in nats per token.
    ///
    /// # Errors
    /// When its metrics cannot be read.
    pub fn losses(&self, dir: &str) -> Result<Vec<f64>> {
        losses::of_run(&self.path(dir))
    }

    /// A copy of [`TINY`]'s base model.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn copied_model(&self) -> Result<PathBuf> {
        let copy = self.path("copied-model");
        fs::create_dir(&copy)?;
        for entry in fs::read_dir(fixture("tiny-model"))? {
            let entry = entry?;
            fs::copy(entry.path(), copy.join(entry.file_name()))?;
        }
        Ok(copy)
    }

    /// Complete checkpoints of a run, oldest first.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn checkpoints(&self, dir: &str) -> Result<Vec<String>> {
        let folder = self.path(dir).join("checkpoints");
        let mut names = Vec::new();
        if folder.exists() {
            for entry in fs::read_dir(&folder)? {
                let entry = entry?;
                if entry.path().join("manifest.json").exists() {
                    names.push(entry.file_name().to_string_lossy().into_owned());
                }
            }
        }
        names.sort();
        Ok(names)
    }

    /// The common log of the current test.
    fn timeline(&self) -> String {
        let title =
            std::thread::current().name().unwrap_or_default().rsplit("::").next().unwrap_or_default().replace('_', " ");
        let mut output = self.output.lock().unwrap_or_else(PoisonError::into_inner).clone();
        output.retain(|(name, _)| !name.starts_with(UNDISTURBED));
        let proven = self.proven.lock().unwrap_or_else(PoisonError::into_inner);
        let proven = proven
            .iter()
            .map(|dir| format!("{dir}: the adapter of an undisturbed run; every sample exactly once, proven\n"));
        format!("\n{title}\n{}{}", timeline(&output), proven.collect::<String>())
    }

    /// Prints the output and logs of the test's processes.
    fn show(&self) {
        for (name, output) in &*self.output.lock().unwrap_or_else(PoisonError::into_inner) {
            eprintln!("---- {name} printed:\n{}", output.so_far());
        }
        print_logs(self.folder.path());
    }
}

/// Prints all `*.log` files in a folder and its subfolders.
fn print_logs(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            print_logs(&path);
        } else if path.extension().is_some_and(|e| e == "log") {
            eprintln!("---- {}:\n{}", path.display(), fs::read_to_string(&path).unwrap_or_default());
        }
    }
}

/// Changes one weight of a base model, in place.
///
/// # Errors
/// When it cannot be written.
pub fn change_a_weight(model: &Path) -> Result<()> {
    let weights = fs::File::options().read(true).write(true).open(model.join("model.safetensors"))?;
    // The lowest bit of the last weight.
    let (place, mut byte) = (weights.metadata()?.len().checked_sub(4).context("no weights")?, [0]);
    weights.read_exact_at(&mut byte, place)?;
    weights.write_all_at(&[byte[0] ^ 1], place)?;
    Ok(())
}
