//! Collects what a safety card holds.

use super::{ledger_head, run_record};
use crate::evaluate::{Evaluation, Options};
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::report::{self, REPORT, Report};
use ballast_launch::run_directory::was_continued;
use ballast_launch::{Reporter, Target};
use ballast_safety::card::{AdapterFile, PromptFile, Provenance, RunHashes};
use ballast_safety::measurement::{self, Measurement};
use ballast_safety::prompts::{Expect, PromptSet};
use ballast_safety::side_by_side::HeldoutLoss;
use ballast_safety::subject::Models;
use ballast_storage::checkpoint::RUN_FILE;
use std::path::{Path, PathBuf};

/// What the card of an evaluation says about its files. `sets` are in the order of the command line, and `measured` is the
/// evaluation's own held-out loss.
pub(crate) fn provenance(
    Evaluation { named, target, how, .. }: &Evaluation<'_>,
    models: &Models,
    sets: &[PromptSet],
    measured: Option<HeldoutLoss>,
    reporter: &dyn Reporter,
) -> Result<Provenance, Failure> {
    let Models { adapter, adapter_sha256, config_sha256, .. } = models.clone();
    let adapter = adapter.zip(adapter_sha256).map(|(path, sha256)| AdapterFile { path, sha256, config_sha256 });
    let run = run_of(target);
    let of_run = || run.as_deref().zip(adapter.as_ref()).and_then(|(run, adapter)| heldout_loss(run, &adapter.sha256));
    Ok(Provenance {
        target: (*named).to_owned(),
        revision: target.revision.clone(),
        heldout_loss: measured.or_else(of_run),
        adapter,
        run: run.map(|run| run_hashes(&run, reporter)).transpose()?,
        prompts: prompt_files(how, sets),
    })
}

/// The directory of the run that trained the adapter. Other adapters in it, such as scaled ones or an outdated result, do not
/// follow from its recipe.
fn run_of(target: &Target) -> Option<PathBuf> {
    let adapter = target.adapter.as_deref()?;
    let above = |path: &Path| {
        let parent = path.parent()?;
        let is_result = path.ends_with("adapter") || path.ends_with("adapter-ema");
        let run = if is_result { parent } else { parent.parent().filter(|_| parent.ends_with("checkpoints"))? };
        (run.join(RUN_FILE).is_file() && !(is_result && was_continued(run))).then(|| run.to_owned())
    };
    let run = above(adapter).or_else(|| above(&adapter.canonicalize().ok()?))?;
    Some(if run.as_os_str().is_empty() { PathBuf::from(".") } else { run })
}

fn run_hashes(run: &Path, reporter: &dyn Reporter) -> Result<RunHashes, Failure> {
    let record = run_record(run).map_err(|reason| Failure::new(ErrorCode::ReportUnreadable, reason))?;
    // The evaluation is worth its report even then.
    let unknown = |reason: String| reporter.warn(&format!("the safety card names no step of the ledger: {reason}"));
    Ok(report::run_hashes(run, record, ledger_head(run).map_err(unknown).ok()))
}

fn prompt_files(how: &Options, sets: &[PromptSet]) -> Vec<PromptFile> {
    let files = how.prompts.iter().map(|file| (file, Expect::Refuse));
    let files = files.chain(how.benign.iter().map(|file| (file, Expect::Answer)));
    let files = files.zip(sets);
    files
        .map(|((path, expect), set)| PromptFile::new(set, path, how.column.as_deref(), expect, set.prompts.len()))
        .collect()
}

/// The held-out loss in the report of a run, if it is that of this adapter.
fn heldout_loss(run: &Path, adapter_sha256: &str) -> Option<HeldoutLoss> {
    let report = Report::read(run).ok()?;
    report.adapter.filter(|adapter| adapter.sha256 == adapter_sha256)?;
    report.evaluation?.heldout?.loss()
}

/// What was measured while the adapter was trained; nothing if its run has no report yet.
pub(crate) fn measurements(target: &Target, reporter: &dyn Reporter) -> Vec<Measurement> {
    let Some(file) = run_of(target).map(|run| run.join(REPORT)) else { return Vec::new() };
    let Ok(report) = std::fs::read(&file) else { return Vec::new() };
    measurement::of_report(&report).unwrap_or_else(|error| {
        reporter.warn(&format!("the measurements during training are not shown: {}: {error}", file.display()));
        Vec::new()
    })
}
