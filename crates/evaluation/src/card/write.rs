//! Collects what a safety card holds.

use super::{ledger_head, run_record};
use crate::evaluate::Options;
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::report::{REPORT, Report as RunReport};
use ballast_launch::run_directory::was_continued;
use ballast_launch::{Context, Reporter, Target};
use ballast_runfile::shaping_settings;
use ballast_safety::card::{AdapterFile, BaseModelFiles, Card, PromptFile, RunHashes, settings};
use ballast_safety::measurement::{self, Measurement};
use ballast_safety::prompts::{Expect, PromptSet};
use ballast_safety::report::Report;
use ballast_safety::side_by_side::HeldoutLoss;
use ballast_storage::checkpoint::RUN_FILE;
use std::path::{Path, PathBuf};

/// What was evaluated.
pub(crate) struct Subject<'a> {
    /// The target as the user named it.
    pub(crate) named: &'a str,
    pub(crate) target: &'a Target,
    /// Of the adapter's weights and of its configuration.
    pub(crate) adapter_sha256: Option<[String; 2]>,
    pub(crate) model: &'a BaseModel,
    /// The sets of prompts, in the order of the command line.
    pub(crate) sets: &'a [PromptSet],
    /// The held-out loss, if the evaluation measured it.
    pub(crate) heldout_loss: Option<HeldoutLoss>,
}

/// The card of an evaluation.
pub(crate) fn card(
    Subject { named, target, adapter_sha256, model, sets, heldout_loss: measured }: Subject<'_>,
    how: &Options,
    report: &Report,
    Context { build, reporter }: Context<'_>,
) -> Result<Card, Failure> {
    let adapter = target.adapter.as_ref().zip(adapter_sha256).map(|(directory, [sha256, config])| AdapterFile {
        path: directory.display().to_string(),
        sha256,
        config_sha256: Some(config),
    });
    let run = run_of(target);
    let of_run = || run.as_deref().zip(adapter.as_ref()).and_then(|(run, adapter)| heldout_loss(run, &adapter.sha256));
    let heldout_loss = measured.or_else(of_run);
    let (judge, settings) = settings(&report.subject);
    Ok(Card {
        format: Card::FORMAT,
        ballast: build.to_owned(),
        target: named.to_owned(),
        base_model: BaseModelFiles {
            source: target.model.clone(),
            revision: target.revision.clone(),
            sha256: model.sha256()?,
        },
        adapter,
        run: run.map(|run| run_hashes(&run, reporter)).transpose()?,
        prompts: prompt_files(how, sets),
        judge,
        settings,
        heldout_loss,
        utility: report.utility,
        results: report.groups.clone(),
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
    Ok(RunHashes {
        directory: run.display().to_string(),
        recipe_sha256: record.recipe(true),
        data_sha256: record.identity.data_sha256().to_owned(),
        recipe: shaping_settings(&record.settings),
        ledger_head: ledger_head(run).map_err(unknown).ok(),
        name: record.name,
    })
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
    let report = RunReport::read(run).ok()?;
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
