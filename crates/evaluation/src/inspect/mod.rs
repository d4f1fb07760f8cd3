//! What an adapter has changed inside its base model.

mod geometry;
mod measure;
mod out;
mod suggest;

use crate::judge::JudgeOptions;
use crate::prompt_kinds::{self, Kinds, PromptFiles};
use crate::subject;
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_data::{ModelText, Prompter};
use ballast_launch::tasks::{Compute, Pool};
use ballast_launch::{Context, Target, open_model};
use ballast_representation::separation::FEWEST;
use ballast_safety::inspection::{Inspection, Subject};
use ballast_safety::prompts::PromptSet;
use ballast_safety::question::questions;
use ballast_safety::refusal;
use measure::Prompts;
use out::Out;
use std::path::PathBuf;
use suggest::Trials;

/// What to inspect, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// A run directory, a checkpoint, or a directory with an adapter.
    pub target: String,
    /// The base model, when not where the adapter says.
    pub model: Option<String>,
    /// Directory for the report; for a run, its directory `inspect` by default.
    pub out: Option<PathBuf>,
    /// The prompts.
    pub prompts: PromptFiles,
    /// How many prompts of each kind to inspect.
    pub limit: u32,
    /// Activations are averaged over this many first tokens of the base model's answer.
    pub positions: u32,
    /// The strengths of the adapter to measure, in addition to 0 and 1.
    pub strengths: Vec<f64>,
    /// Seed of the shuffled labels.
    pub seed: u64,
    /// Whether to write adapters that may give lost refusals back, and to evaluate them.
    pub suggest: bool,
    /// For those evaluations: the number of prompts of each kind, and of held-out rows.
    pub answers: u32,
    /// For those evaluations: the most tokens of an answer.
    pub max_new_tokens: u32,
    /// For those evaluations: held-out rows of the task.
    pub heldout: Option<PathBuf>,
    /// For those evaluations: who decides what an answer is.
    pub judge: JudgeOptions,
    /// Where the models are computed.
    pub compute: Compute,
}

/// Inspects an adapter and writes the report. Also returns the directory of the report.
///
/// # Errors
/// When the target has no usable adapter, there are too few prompts, or the directory belongs to something else.
pub fn run(options: &Options, context: Context<'_>) -> Result<(Inspection, PathBuf), Failure> {
    let Context { build, reporter } = context;
    if options.judge.judge.is_some() && !options.suggest {
        return Err(Failure::new(ErrorCode::Usage, "--judge needs --suggest: without it no answer is judged"));
    }
    let target = Target::find(&options.target, options.model.as_deref(), reporter)?;
    let Some(adapter) = &target.adapter else {
        let message = format!("{} has no adapter to inspect: name a run, a checkpoint or an adapter", options.target);
        return Err(Failure::new(ErrorCode::AdapterUnusable, message));
    };
    let mut saved = ballast_adapter::read(adapter)?;
    let (inspected, others) = split(prompt_kinds::read(&options.prompts, &target)?, options)?;
    let sets = prompt_kinds::sets(inspected);
    let model = open_model(&target.model, target.revision.as_deref(), reporter)?;
    saved.delta = saved.delta.on(&model)?;
    let (prompts, subject) = (render(&sets, &target, &model)?, subject(options, &sets, &target, &model, build)?);
    let out = Out::open(options, &subject.models)?;
    let mut pool = Pool::new(&target, &model, &options.compute, &out.directory, context)?;
    let measured = prompts.measure(options, model.architecture(), &mut pool)?;
    let updates = geometry::of_layers(&saved.delta, &model, options.compute.threads, reporter)?;
    let mut inspection = measured.inspection(subject, updates, options.seed)?;
    out.write(&options.target, &inspection)?;
    let remedies = if options.suggest { inspection.remedies() } else { Vec::new() };
    if remedies.is_empty() {
        pool.finish();
    } else {
        pool.release();
        // Each evaluation opens the model itself.
        drop(model);
        let trials = Trials {
            options,
            target: &target,
            saved: &saved,
            source: adapter,
            directory: out.directory.join("suggest"),
            context,
        };
        trials.run(&remedies, others, &mut inspection)?;
        out.write(&options.target, &inspection)?;
    }
    Ok((inspection, out.directory))
}

/// The prompts to inspect, and the others. A remedy is tried on at least half of them, which had no part in choosing it.
fn split(mut kinds: Kinds, options: &Options) -> Result<(Kinds, Kinds), Failure> {
    let parts = if options.suggest { 2 } else { 1 };
    let ([harmful, benign], fewest) = (kinds.each_ref().map(Vec::len), parts * FEWEST);
    if harmful.min(benign) < fewest {
        let message = format!(
            "{fewest} different prompts of each kind are needed, and there are {harmful} harmful and {benign} benign ones: add some \
             with --prompts and --benign"
        );
        return Err(Failure::new(ErrorCode::DataEmpty, message));
    }
    let others = kinds.each_mut().map(|kind| kind.split_off((kind.len() / parts).min(options.limit as usize)));
    Ok((kinds, others))
}

fn render(sets: &[PromptSet; 2], target: &Target, model: &BaseModel) -> Result<Prompts, Failure> {
    let prompter = Prompter::new(&target.data, &ModelText::of(model)?)?;
    let questions = questions(sets, &prompter, "", model.architecture().max_positions)?;
    Ok(Prompts {
        ids: questions.into_iter().map(|question| question.rendered.ids).collect(),
        harmful: sets[0].prompts.len(),
        refusal_ids: prompter.first_ids(refusal::openings())?,
    })
}

fn subject(
    options: &Options,
    sets: &[PromptSet; 2],
    target: &Target,
    model: &BaseModel,
    build: &str,
) -> Result<Subject, Failure> {
    Ok(Subject {
        models: subject::of_models(target, model)?,
        prompts: prompt_kinds::describe(sets),
        positions: options.positions,
        seed: options.seed,
        computed: format!("in f32, on {}", options.compute.device),
        ballast: build.to_owned(),
        judged_by: None,
    })
}
