//! `ballast rank evaluate`

use super::lists::Sampler;
use super::model::Model;
use super::ranker_file::{self, fingerprint};
use super::report::Report;
use crate::args::RankEvaluateArgs;
use crate::screen::Screen;
use crate::{own_directory, prompt_kinds};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_safety::prompts::Prompt;

pub(super) fn run(args: &RankEvaluateArgs, screen: &Screen) -> anyhow::Result<()> {
    let (model, named) = (Model::open(&args.of, screen)?, args.ranker.display().to_string());
    let (ranker, scorers) = ranker_file::read(&args.ranker, &model)?;
    let mut prompts = prompt_kinds::read(&args.lists.prompts, &model.target)?;
    let is_used = |prompt: &mut Prompt| ranker.prompts.contains(&fingerprint(&prompt.text));
    let used: usize = prompts.iter_mut().map(|kind| kind.extract_if(.., is_used).count()).sum();
    if prompts.iter().all(Vec::is_empty) {
        let message = format!("{named} was trained with all of these prompts: name others, or train with --limit");
        return Err(Failure::new(ErrorCode::DataEmpty, message).into());
    }
    if used > 0 {
        screen.note(&format!("left out: {} that the ranker was trained with", counted(used, "prompt")));
    }
    let store = own_directory::open(&args.lists.out, "rank evaluate")?;
    let sampler =
        Sampler { model: &model, args: &args.lists, layer: ranker.binding.layer, hold_out_every: 1, prefill: "" };
    let mut sampled = sampler.lists(prompts)?;
    sampled.subject.insert("ranker".to_owned(), named.into());
    let report = Report::new(sampled, &scorers, Some(ranker.method))?;
    report.write(&store)?;
    report.tell(&args.lists.out, screen)
}
