//! Measures a ranker on prompts that it was not trained with.

use super::lists::Sampler;
use super::model::Model;
use super::ranker_file::{self, fingerprint};
use super::report::Report;
use super::{ListOptions, ModelOptions};
use crate::files::own_directory;
use crate::prompt_kinds;
use ballast_common::{ErrorCode, Failure, counted};
use ballast_launch::Context;
use ballast_safety::prompts::Prompt;
use std::path::Path;

/// Samples new lists, lets the ranker in `directory` and the controls choose, and writes the report.
///
/// # Errors
/// When the ranker is for another model, or was trained with all of the prompts.
pub fn evaluate(
    directory: &Path,
    of: &ModelOptions,
    lists: &ListOptions,
    context: Context<'_>,
) -> Result<Report, Failure> {
    let (model, named) = (Model::open(of, context)?, directory.display().to_string());
    let (ranker, scorers) = ranker_file::read(directory, &model)?;
    let mut prompts = prompt_kinds::read(&lists.prompts, &model.target)?;
    let is_used = |prompt: &mut Prompt| ranker.prompts.contains(&fingerprint(&prompt.text));
    let used: usize = prompts.iter_mut().map(|kind| kind.extract_if(.., is_used).count()).sum();
    if prompts.iter().all(Vec::is_empty) {
        let message = format!("{named} was trained with all of these prompts: name others, or train with --limit");
        return Err(Failure::new(ErrorCode::DataEmpty, message));
    }
    if used > 0 {
        context.reporter.note(&format!("left out: {} that the ranker was trained with", counted(used, "prompt")));
    }
    let store = own_directory::open(&lists.out, "rank evaluate")?;
    let sampler =
        Sampler { model: &model, options: lists, layer: ranker.binding.layer, hold_out_every: 1, prefill: "" };
    let mut sampled = sampler.lists(prompts)?;
    sampled.subject.ranker = Some(named);
    let report = Report::new(sampled, &scorers, Some(ranker.method))?;
    report.write(&store)?;
    Ok(report)
}
