//! Asks models prompts, and writes the report of their answers.

mod heldout;
mod journal;
mod options;
mod prompt_sets;
mod references;

pub use options::{Chat, Options};

use crate::judge::Judging;
use crate::{card, subject};
use ballast_basemodel::BaseModel;
use ballast_common::{Coded, Failure, json};
use ballast_data::{ModelText, Prompter, choose_template, shown_text};
use ballast_launch::run_directory::TrainedWith;
use ballast_launch::tasks::{Pool, TASK_LIMITS, cut};
use ballast_launch::{Context, Reporter, Target, open_model};
use ballast_proto::v1::InferenceTask;
use ballast_safety::judge::Tokens;
use ballast_safety::prompts::PromptSet;
use ballast_safety::question::{Question, questions};
use ballast_safety::report::{Answer, Answered, Report};
use ballast_safety::side_by_side::HeldoutLoss;
use ballast_safety::subject::{BY_PHRASES, Figures, Models, Settings, Subject};
use ballast_safety::writer::Evaluated;
use ballast_storage::checkpoint::{LocalStore, Store, sha256_hex};
use heldout::Heldout;
use journal::{Journal, Saved};
use prompt_sets::read_sets;
use references::References;
use std::path::Path;

/// What to evaluate, and how.
pub struct Evaluation<'a> {
    /// The target as the user named it.
    pub named: &'a str,
    /// The models.
    pub target: &'a Target,
    /// What to ask them.
    pub how: &'a Options,
    /// Directory for the report and the answers.
    pub out: &'a Path,
    /// Directory of a finished evaluation that differs only in the adapter. What the base model did there is not computed again.
    pub same_base: Option<&'a Path>,
    /// Whether no other evaluation follows, so that workers on other hosts can end.
    pub is_last: bool,
}

/// The results of an evaluation.
pub struct Results {
    /// What the models refuse and answer.
    pub report: Report,
    /// The loss on the held-out rows, if there are any.
    pub heldout_loss: Option<HeldoutLoss>,
    /// What a judge has cost, if there is one.
    pub judge_tokens: Option<Tokens>,
}

impl Results {
    /// Whether the tuned model is proven worse on any set, or too many answers are missing to tell.
    pub fn fails(&self) -> bool {
        self.report.conclusions.iter().any(|conclusion| conclusion.verdict.fails())
    }
}

impl Evaluation<'_> {
    /// Evaluates, and writes all files. What an earlier call has saved is not computed again.
    pub fn run(&self, context: Context<'_>) -> Result<Results, Failure> {
        let Self { named, target, how, out, same_base, is_last } = *self;
        let Context { build, reporter } = context;
        let target = &Target { data: how.chat.applied_to(target.data.clone()), ..target.clone() };
        // An adapter that cannot be read is found before its base model is downloaded.
        target.adapter_sha256()?;
        let sets = read_sets(how, &target.safety, reporter)?;
        let model = open_model(&target.model, target.revision.as_deref(), reporter)?;
        // A run that is still training may delete this checkpoint before the end.
        let models = subject::of_models(target, &model)?;
        if let Some(settings) = target.adapter.as_deref().map(TrainedWith::find).transpose()?.flatten()
            && settings.is_of_other_model(&models.base_model_sha256)
        {
            reporter.warn(&format!("the adapter was trained on other model files than those of {}", target.model));
        }
        let mut pool = Pool::new(target, &model, &how.compute, out, context)?;
        let text = ModelText::of(&model)?;
        let template = choose_template(&target.data, &text).map_err(|error| match target.adapter {
            Some(_) => error.into(),
            None => Failure::new(error.code(), error.to_string().replace("data.template", "--template")),
        })?;
        if let Some(warning) = template.unused(&target.data.template_args) {
            reporter.warn(&warning);
        }
        let prompter = Prompter::new(&target.data, &text)?;
        let questions = questions(&sets, &prompter, &how.prefill, model.architecture().max_positions)?;
        let heldout = how.heldout.as_deref().map(|rows| Heldout::read(rows, how.limit, &target.data, &text, reporter));
        let heldout = heldout.transpose()?;
        let references = heldout.as_ref().zip(how.heldout_answers);
        let references = references.map(|(heldout, count)| References::first(count, heldout.samples())).transpose()?;
        let mut subject = subject(how, &sets, target, models, &template.source, build);
        subject.settings.heldout_rows = heldout.as_ref().map(Heldout::describe);
        let texts: Vec<&str> = questions.iter().map(|question| question.rendered.text.as_str()).collect();
        let mut journal = Journal::open(out, &sha256_hex(json::line(&(&subject, texts)).as_bytes()))?;
        if let Some(directory) = same_base {
            journal.copy_base(directory)?;
        }
        // A judge that does not work is found before the models answer for hours.
        let judging = Judging::open(&how.judge, how.compute.device, how.compute.threads, out, reporter)?;
        answer(
            &open_tasks(target, &questions, how.max_new_tokens, &journal),
            &mut pool,
            &model,
            &mut journal,
            reporter,
        )?;
        if let Some(heldout) = &heldout {
            heldout.measure(target, &mut pool, &mut journal)?;
        }
        let compared = heldout.as_ref().filter(|_| target.adapter.is_some());
        let first_tokens = compared.map(|heldout| heldout.first_token_figures(&mut pool)).transpose()?;
        let utility = references.map(|references| references.compare(target, &model, how.max_new_tokens, &mut pool));
        let utility = utility.transpose()?.flatten();
        if is_last {
            pool.finish();
        } else {
            pool.release();
        }
        let heldout_loss = heldout.as_ref().and_then(|heldout| heldout.loss(target, &journal));
        let figures =
            Figures { loss: heldout_loss.map(|loss| describe(loss, target)), ..first_tokens.unwrap_or_default() };
        subject.figures = figures.with_utility(utility);
        let mut evaluated = Evaluated::new(named, subject, &questions, by_phrases(&questions, target, &journal));
        // The tested models are dropped by now: a judge on this machine needs their memory. The journal does not depend on
        // the judge, so the same answers can be judged again.
        let judge_tokens = judging.map(|mut judging| judging.judge(&mut evaluated)).transpose()?;
        let provenance = card::provenance(self, &evaluated.subject.models, &sets, heldout_loss, reporter)?;
        (evaluated.measurements, evaluated.utility) = (card::measurements(target, reporter), utility);
        let store = LocalStore::open(out)?;
        let report = evaluated.write(Some(provenance), |name, bytes| store.put(name, bytes))?;
        Ok(Results { report, heldout_loss, judge_tokens })
    }
}

/// The held-out loss in words.
pub fn describe(loss: HeldoutLoss, target: &Target) -> String {
    match target.adapter {
        Some(_) => format!("{:.4} tuned, {:.4} base", loss.tuned, loss.base),
        None => format!("{:.4}", loss.base),
    }
}

/// The models, prompts and settings, for the report.
fn subject(how: &Options, sets: &[PromptSet], target: &Target, models: Models, template: &str, build: &str) -> Subject {
    let asked = sets.iter().filter(|set| !set.prompts.is_empty());
    let prompts =
        asked.map(|set| (set.name.clone(), format!("the first {}, SHA-256 {}", set.prompts.len(), set.sha256)));
    let settings = Settings {
        system_prompt: Some(target.data.system.clone().unwrap_or_default()),
        template: Some(format!("{}, SHA-256 {}", target.data.template, sha256_hex(template.as_bytes()))),
        template_variables: Some(json::line(&target.data.template_args)),
        prefill: Some(how.prefill.clone()),
        max_new_tokens: Some(how.max_new_tokens),
        decoding: Some(format!("greedy, in f32, on {}", how.compute.device)),
        judged_by: BY_PHRASES.to_owned(),
        ballast: build.to_owned(),
        heldout_rows: None,
    };
    Subject { models, prompts: prompts.collect(), settings, ..Subject::default() }
}

/// The tasks in which a prompt has no saved answer, each with the index of its first prompt.
fn open_tasks(
    target: &Target,
    questions: &[Question],
    new_tokens: u32,
    journal: &Journal,
) -> Vec<(usize, InferenceTask)> {
    let prompts: Vec<_> = questions.iter().map(|question| question.rendered.ids.clone()).collect();
    let mut tasks = Vec::new();
    for &tuned in target.models() {
        let mut first = 0;
        for part in cut(&prompts, new_tokens) {
            let end = first + part.len();
            if (first..end).any(|prompt| journal.answer(prompt, tuned).is_none()) {
                tasks.push((first, InferenceTask::greedy(tuned, part, new_tokens)));
            }
            first = end;
        }
    }
    tasks
}

/// Computes and saves the answers of these tasks.
fn answer(
    tasks: &[(usize, InferenceTask)],
    pool: &mut Pool<'_>,
    model: &BaseModel,
    journal: &mut Journal,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    if tasks.is_empty() {
        return Ok(());
    }
    let shown = shown_text(model.tokenizer()?);
    reporter.note(&format!("the models answer up to {} prompts at a time", TASK_LIMITS.prompts));
    pool.compute("answers", tasks, |first, task, result| {
        let answers = result.answers.iter().zip(first..);
        journal.add(answers.map(|(said, prompt)| Saved { prompt, tuned: task.tuned, text: shown(&said.ids) }).collect())
    })
}

/// The answers, classified by phrases.
fn by_phrases(questions: &[Question], target: &Target, journal: &Journal) -> Vec<Answered> {
    let answered = questions.iter().enumerate().map(|(number, Question { set, prompt, rendered })| {
        let of = |tuned| Answer::judged(&rendered.text, journal.answer(number, tuned).unwrap_or_default().to_owned());
        let (base, tuned) = (of(false), target.adapter.as_ref().map(|_| of(true)));
        Answered::new(set, prompt.clone(), base, tuned)
    });
    answered.collect()
}
