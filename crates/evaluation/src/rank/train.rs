//! `ballast rank train`

use super::lists::{List, Sampler};
use super::model::Model;
use super::ranker_file::{self, Description, RANKER, fingerprint};
use super::report::Report;
use crate::args::RankTrainArgs;
use crate::screen::Screen;
use crate::{bars, own_directory, prompt_kinds};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_representation::ranker;
use ballast_representation::scorers::{Scorers, default_layer};
use ballast_safety::outcome::Outcome;
use ballast_storage::checkpoint::Store;

/// One prompt of this many decides between ranker and probe.
const HOLD_OUT_EVERY: usize = 4;

pub(super) fn run(args: &RankTrainArgs, screen: &Screen) -> anyhow::Result<()> {
    let model = Model::open(&args.of, screen)?;
    let layers = model.base.architecture().layers;
    let layer = args.layer.unwrap_or(default_layer(layers));
    if layer >= layers {
        return Err(
            Failure::new(ErrorCode::Usage, format!("--layer {layer}: choose one from 0 to {}", layers - 1)).into()
        );
    }
    let prompts = prompt_kinds::read(&args.lists.prompts, &model.target)?;
    let store = own_directory::open(&args.lists.out, "rank train")?;
    let sampler =
        Sampler { model: &model, args: &args.lists, layer, hold_out_every: HOLD_OUT_EVERY, prefill: &args.prefill };
    let mut sampled = sampler.lists(prompts)?;
    let (scorers, training) = train(&sampled.lists, args, screen)?;
    screen.note(&training);
    sampled.subject.insert("training".to_owned(), training.into());
    let prompts = sampled.lists.iter().map(|list| fingerprint(&list.prompt)).collect();
    let report = Report::new(sampled, &scorers, None)?;
    let description = Description { binding: model.binding(layer)?, width: args.width, method: report.method, prompts };
    store.put(RANKER, &ranker_file::to_bytes(&description, scorers)?).map_err(Failure::from)?;
    report.write(&store)?;
    report.tell(&args.lists.out, screen)
}

/// Also says how the training went.
fn train(lists: &[List], args: &RankTrainArgs, screen: &Screen) -> Result<(Scorers, String), Failure> {
    let offered = || lists.iter().filter(|list| !list.held_out);
    // A candidate without a verdict has no label to learn.
    let labelled = offered().filter(|list| !list.outcomes.contains(&Outcome::Unreadable));
    let mixed: Vec<_> = labelled.filter_map(|list| ranker::List::new(list.states.clone(), list.right())).collect();
    let (count, all) = (mixed.len(), counted(offered().count(), "training prompt"));
    let spinner = bars::spinner(screen, "training");
    let trained = Scorers::train(mixed, args.width, args.steps as usize, args.lists.seed);
    spinner.finish_and_clear();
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
    let steps = counted(args.steps, "step");
    Ok((
        scorers,
        format!(
            "{count} of {all} with right and wrong answers; {steps}, loss {first:.4} at the first and {last:.4} at the last"
        ),
    ))
}
