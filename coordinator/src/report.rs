//! `report.json`, the result of a run for users and for `ballast compare`.

use crate::evaluation::Evaluation;
use ballast_common::{ErrorCode, Failure};
use ballast_runfile::shaping_settings;
use ballast_safety::card::{LedgerHead, RunHashes};
use ballast_safety::conclusion::Conclusion;
use ballast_storage::checkpoint::RunRecord;
use ballast_storage::ledger::{Measured, RunResult, Skipped, Span, Verified};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::path::Path;

/// Name of the report in the run directory.
pub const REPORT: &str = "report.json";
/// Name of the directory of a run's own safety report.
pub const SAFETY: &str = "safety";

/// What a safety card says about the run in a directory.
#[must_use]
pub fn run_hashes(directory: &Path, record: RunRecord, ledger_head: Option<LedgerHead>) -> RunHashes {
    RunHashes {
        directory: directory.display().to_string(),
        recipe_sha256: record.recipe(true),
        data_sha256: record.identity.data_sha256().to_owned(),
        recipe: shaping_settings(&record.settings),
        ledger_head,
        name: record.name,
    }
}

/// The content of the report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the format.
    pub format: u32,
    /// Name of the run.
    pub run: String,
    /// Whether the run is complete.
    pub finished: bool,
    /// How the run ended, in one sentence.
    pub outcome: String,
    /// Error code, if the run ended early.
    pub error_code: Option<String>,
    /// Number of committed steps.
    pub steps: u64,
    /// Number of steps in the whole run.
    pub total_steps: u64,
    /// The settings that influence the result, by `section.key`.
    pub settings: Map<String, Value>,
    /// Hashes of the inputs.
    pub inputs: Inputs,
    /// Counts from the preparation of the data.
    pub data: Value,
    /// Mean loss of every step that was not skipped, in order.
    pub losses: Vec<f64>,
    /// Steps whose update was not applied.
    #[serde(default)]
    pub skipped: Vec<SkippedStep>,
    /// Speed and duration.
    pub throughput: Throughput,
    /// The workers that trained last.
    pub workers: Vec<Worker>,
    /// Result of the ledger's proof that every sample was trained, or skipped, exactly once per epoch.
    pub exactly_once: Verified,
    /// Checkpoints saved by the process that wrote this report.
    #[serde(default)]
    pub checkpoints: Checkpoints,
    /// All generations that committed steps.
    pub generations: Vec<Span>,
    /// What the safety report proves; the rest is in `safety/`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub safety: Vec<Conclusion>,
    /// Values measured during training.
    #[serde(default)]
    pub measurements: Vec<Measured>,
    /// Why training ended with an earlier state than its last one, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<RunResult>,
    /// Comparison of base and tuned model.
    pub evaluation: Option<Evaluation>,
    /// The final adapter.
    pub adapter: Option<Adapter>,
    /// All warnings.
    pub warnings: Vec<String>,
}

/// The inputs of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inputs {
    /// SHA-256 of the base model's files.
    pub model_sha256: String,
    /// SHA-256 of the prepared samples.
    pub data_sha256: String,
    /// Number of samples.
    pub samples: u64,
    /// SHA-256 of the coordinator's binary.
    pub binary_sha256: String,
    /// Version and source revision of coordinator and workers. `ballast audit` shows all builds of an upgraded run.
    #[serde(default)]
    pub build: String,
}

/// Speed and duration of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Throughput {
    /// Number of tokens in all steps.
    pub tokens: u64,
    /// Duration of all steps in seconds.
    pub training_seconds: f64,
    /// Training speed.
    pub tokens_per_second: Option<f64>,
    /// Median duration of a step in seconds.
    pub median_step_seconds: Option<f64>,
    /// Duration of the evaluation in seconds.
    pub evaluation_seconds: Option<f64>,
    /// Time from opening the run directory to the end of the run, in this process, in seconds.
    pub total_seconds: f64,
}

/// A step whose update was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedStep {
    /// Number of the step, counted from 1.
    pub step: u64,
    /// The reason.
    #[serde(flatten)]
    pub skipped: Skipped,
}

/// Number of checkpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoints {
    /// Saved checkpoints.
    pub saved: u64,
    /// Checkpoints that could not be saved while training continued: with `checkpoint.on_failure = "continue"`, or
    /// because the store was too slow.
    pub failed: u64,
}

/// A worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    /// Its rank.
    pub rank: usize,
    /// Its name.
    pub name: String,
}

/// The trained adapter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adapter {
    /// Its directory, relative to the run directory.
    pub path: String,
    /// SHA-256 of `adapter_model.safetensors`.
    pub sha256: String,
}

impl Report {
    /// The version that this code writes.
    pub const FORMAT: u32 = 1;

    /// Reads a report from a file or run directory.
    ///
    /// # Errors
    /// `ReportUnreadable`.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let file = if path.is_dir() { path.join(REPORT) } else { path.to_owned() };
        let failed =
            |reason: String| Failure::new(ErrorCode::ReportUnreadable, format!("{}: {reason}", file.display()));
        let bytes = std::fs::read(&file).map_err(|e| failed(e.to_string()))?;
        let report: Self = serde_json::from_slice(&bytes).map_err(|e| failed(format!("not a report of a run: {e}")))?;
        if report.format != Self::FORMAT {
            return Err(failed(format!("format {} is not known to this version of ballast", report.format)));
        }
        Ok(report)
    }
}
