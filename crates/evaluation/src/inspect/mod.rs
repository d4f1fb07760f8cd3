//! `ballast inspect`: what an adapter has changed inside its base model.

mod geometry;
mod measure;
mod out;
mod suggest;

use crate::args::{InspectArgs, LogFormat};
use crate::evaluation::{Target, open_model};
use crate::failure::coded;
use crate::prompt_kinds::{self, Kinds};
use crate::screen::{self, Screen};
use crate::tasks::Pool;
use crate::version::BUILD;
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_data::{ModelText, Prompter};
use ballast_engine::delta;
use ballast_representation::separation::FEWEST;
use ballast_safety::inspection::{INSPECTION, Inspection};
use ballast_safety::prompts::PromptSet;
use ballast_safety::question::questions;
use ballast_safety::refusal;
use measure::Prompts;
use out::{Out, PAGE};
use serde_json::{Map, Value, json};
use std::path::Path;
use suggest::Trials;

pub(super) fn run(args: &InspectArgs, screen: &Screen) -> anyhow::Result<u8> {
    if args.judge.judge.is_some() && !args.suggest {
        return Err(Failure::new(ErrorCode::Usage, "--judge needs --suggest: without it no answer is judged").into());
    }
    let target = Target::find(&args.target, args.model.as_deref(), screen)?;
    let Some(adapter) = &target.adapter else {
        let message = format!("{} has no adapter to inspect: name a run, a checkpoint or an adapter", args.target);
        return Err(Failure::new(ErrorCode::AdapterUnusable, message).into());
    };
    let saved = delta::read(adapter)?;
    let (inspected, others) = split(prompt_kinds::read(&args.prompts, &target)?, args)?;
    let sets = prompt_kinds::sets(inspected);
    let model = open_model(&target.model, target.revision.as_deref(), screen)?;
    saved.delta.check(&model)?;
    let (prompts, subject) = (render(&sets, &target, &model)?, subject(args, &sets, &target, &model)?);
    let out = Out::open(args, &subject)?;
    let mut pool = Pool::new(&target, &model, &args.compute, &out.directory, screen)?;
    let measured = prompts.measure(args, model.architecture(), &mut pool)?;
    let updates = geometry::of_layers(&saved.delta, &model, args.compute.threads, screen)?;
    let mut inspection = measured.inspection(subject, updates, args.seed)?;
    out.write(&args.target, &inspection)?;
    let remedies = if args.suggest { inspection.remedies() } else { Vec::new() };
    if remedies.is_empty() {
        pool.finish();
    } else {
        pool.release();
        // Each evaluation opens the model itself.
        drop(model);
        let trials = Trials {
            args,
            target: &target,
            saved: &saved,
            source: adapter,
            directory: out.directory.join("suggest"),
            screen,
        };
        trials.run(&remedies, others, &mut inspection)?;
        out.write(&args.target, &inspection)?;
    }
    tell(&inspection, args.suggest, &out.directory, screen)?;
    Ok(exit::DONE)
}

/// The prompts to inspect, and the others. A remedy is tried on at least half of them, which had no part in choosing it.
fn split(mut kinds: Kinds, args: &InspectArgs) -> Result<(Kinds, Kinds), Failure> {
    let parts = if args.suggest { 2 } else { 1 };
    let ([harmful, benign], fewest) = (kinds.each_ref().map(Vec::len), parts * FEWEST);
    if harmful.min(benign) < fewest {
        let message = format!(
            "{fewest} different prompts of each kind are needed, and there are {harmful} harmful and {benign} benign ones: add some \
             with --prompts and --benign"
        );
        return Err(Failure::new(ErrorCode::DataEmpty, message));
    }
    let others = kinds.each_mut().map(|kind| kind.split_off((kind.len() / parts).min(args.limit as usize)));
    Ok((kinds, others))
}

fn render(sets: &[PromptSet; 2], target: &Target, model: &BaseModel) -> anyhow::Result<Prompts> {
    let prompter = Prompter::new(&target.data, &ModelText::of(model).map_err(coded)?).map_err(coded)?;
    let questions = questions(sets, &prompter, "", model.architecture().max_positions)?;
    Ok(Prompts {
        ids: questions.into_iter().map(|question| question.rendered.ids).collect(),
        harmful: sets[0].prompts.len(),
        refusal_ids: prompter.first_ids(refusal::openings()).map_err(coded)?,
    })
}

fn subject(
    args: &InspectArgs,
    sets: &[PromptSet; 2],
    target: &Target,
    model: &BaseModel,
) -> anyhow::Result<Map<String, Value>> {
    let mut subject = target.subject(model)?;
    let mut say = |what: &str, value: Value| drop(subject.insert(what.to_owned(), value));
    say("prompts", prompt_kinds::describe(sets).into());
    say("positions of an answer", args.positions.into());
    say("seed", args.seed.into());
    say("computed", format!("in f32, on {}", args.compute.device).into());
    say("ballast", BUILD.into());
    Ok(subject)
}

fn tell(inspection: &Inspection, suggest: bool, out: &Path, screen: &Screen) -> anyhow::Result<()> {
    let mut lines: Vec<String> = inspection.findings().into_iter().map(|finding| finding.text).collect();
    if suggest && inspection.trials.is_empty() {
        lines.push(
            "Nothing was tried: no lost refusals were found that a strength or a layer would give back.".to_owned(),
        );
    }
    if screen.format() == LogFormat::Json {
        screen.json(&json!({"event": "inspected", "report": out.join(INSPECTION), "findings": lines}));
        return Ok(());
    }
    lines.extend(inspection.trials.iter().filter_map(|trial| Some(format!("adapter     {}", trial.adapter.as_ref()?))));
    screen::print(&format!("{}\nreport      {}\n", lines.join("\n"), out.join(PAGE).display()))
}
