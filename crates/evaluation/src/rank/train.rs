//! Trains a ranker and a linear probe on sampled answers.

use super::lists::{List, Sampler};
use super::model::Model;
use super::ranker_file::{self, Description, RANKER, fingerprint};
use super::report::Report;
use super::{ModelOptions, TrainOptions};
use crate::files::own_directory;
use crate::prompt_kinds;
use ballast_common::{ErrorCode, Failure, counted};
use ballast_launch::{Context, Reporter};
use ballast_representation::ranker;
use ballast_representation::scorers::{Scorers, default_layer};
use ballast_safety::outcome::Outcome;
use ballast_storage::checkpoint::Store;

/// One prompt of this many decides between ranker and probe.
const HOLD_OUT_EVERY: usize = 4;

/// Samples and labels lists, trains on most of them, and writes the ranker with its report on the others.
///
/// # Errors
/// When the model has no such layer, or no list has both a right and a wrong answer.
pub fn train(of: &ModelOptions, options: &TrainOptions, context: Context<'_>) -> Result<Report, Failure> {
    let model = Model::open(of, context)?;
    let layers = model.base.architecture().layers.len();
    let layer = options.layer.unwrap_or(default_layer(layers));
    if layer >= layers {
        return Err(Failure::new(ErrorCode::Usage, format!("--layer {layer}: choose one from 0 to {}", layers - 1)));
    }
    let prompts = prompt_kinds::read(&options.lists.prompts, &model.target)?;
    let store = own_directory::open(&options.lists.out, "rank train")?;
    let sampler = Sampler {
        model: &model,
        options: &options.lists,
        layer,
        hold_out_every: HOLD_OUT_EVERY,
        prefill: &options.prefill,
    };
    let mut sampled = sampler.lists(prompts)?;
    let (scorers, training) = fit(&sampled.lists, options, context.reporter)?;
    context.reporter.note(&training);
    sampled.subject.training = Some(training);
    let prompts = sampled.lists.iter().map(|list| fingerprint(&list.prompt)).collect();
    let report = Report::new(sampled, &scorers, None)?;
    let description =
        Description { binding: model.binding(layer)?, width: options.width, method: report.method, prompts };
    store.put(RANKER, &ranker_file::to_bytes(&description, scorers)?)?;
    report.write(&store)?;
    Ok(report)
}

/// Also says how the training went.
fn fit(lists: &[List], options: &TrainOptions, reporter: &dyn Reporter) -> Result<(Scorers, String), Failure> {
    let offered = || lists.iter().filter(|list| !list.held_out);
    // A candidate without a verdict has no label to learn.
    let labelled = offered().filter(|list| !list.outcomes.contains(&Outcome::Unreadable));
    let mixed: Vec<_> = labelled.filter_map(|list| ranker::List::new(list.states.clone(), list.right())).collect();
    let (count, all) = (mixed.len(), counted(offered().count(), "training prompt"));
    let activity = reporter.begin("training");
    let trained = Scorers::train(mixed, options.width, options.steps as usize, options.lists.seed);
    drop(activity);
    let Some((scorers, losses)) = trained else {
        let right: Vec<bool> = offered().flat_map(List::right).collect();
        let message = format!(
            "none of {all} has both a right and a wrong answer ({} of {} are right): add prompts, raise --candidates or \
             --temperature, or set --prefill",
            right.iter().filter(|right| **right).count(),
            right.len()
        );
        return Err(Failure::new(ErrorCode::DataEmpty, message));
    };
    let [first, last] = [losses.first(), losses.last()].map(|loss| loss.copied().unwrap_or_default());
    let steps = counted(options.steps, "step");
    Ok((
        scorers,
        format!(
            "{count} of {all} with right and wrong answers; {steps}, loss {first:.4} at the first and {last:.4} at the last"
        ),
    ))
}
