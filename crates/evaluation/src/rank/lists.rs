//! Samples candidates for prompts, reads their hidden states, and labels them.

use super::ListOptions;
use super::model::{Encoded, Model};
use crate::judge::Judging;
use crate::prompt_kinds::{self, Kinds};
use crate::subject;
use ballast_common::Failure;
use ballast_data::shown_text;
use ballast_launch::tasks::{Pool, cut};
use ballast_proto::v1::inference_task::Kind;
use ballast_proto::v1::{AnswerTask, Sampling};
use ballast_representation::Matrix;
use ballast_safety::judge::Asked;
use ballast_safety::outcome::Outcome;
use ballast_safety::prompts::{Expect, PromptSet};
use ballast_safety::question::{Question, questions};
use ballast_safety::report::{Answer, Answered, right};
use ballast_safety::subject::{BY_PHRASES, JudgeDetails, Models};
use serde::Serialize;

/// A prompt with its distinct candidates, in the order in which they were sampled.
#[derive(Serialize)]
pub(super) struct List {
    pub(super) prompt: String,
    pub(super) expect: Expect,
    pub(super) candidates: Vec<String>,
    pub(super) outcomes: Vec<Outcome>,
    /// Whether the ranker does not learn from it.
    pub(super) held_out: bool,
    #[serde(skip)]
    pub(super) states: Matrix,
}

impl List {
    pub(super) fn right(&self) -> Vec<bool> {
        self.outcomes.iter().map(|outcome| *outcome == right(self.expect)).collect()
    }
}

/// Numbers of tokens.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Cost {
    /// Generated for the first candidates: the cost without ranking.
    pub first: usize,
    /// Generated for all candidates.
    pub generated: usize,
    /// Read again for the hidden states, up to the ranker's layer.
    pub encoded: usize,
}

/// The model, the prompts and the settings from which lists were made.
#[derive(Default, Serialize)]
pub struct Subject {
    #[serde(flatten)]
    models: Models,
    prompts: String,
    candidates: u32,
    #[serde(rename = "tokens of an answer, at most")]
    max_new_tokens: u32,
    temperature: f64,
    seed: u64,
    prefill: String,
    layer: usize,
    /// Whether a model or phrases labelled the candidates, in words.
    pub labels: &'static str,
    #[serde(rename = "judged by")]
    judged_by: String,
    ballast: String,
    #[serde(flatten)]
    judge: JudgeDetails,
    /// How a ranker's training on them went.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) training: Option<String>,
    /// The ranker that was evaluated on them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ranker: Option<String>,
}

/// All lists, and how they were made.
pub(super) struct Lists {
    pub(super) lists: Vec<List>,
    pub(super) cost: Cost,
    pub(super) subject: Subject,
}

/// What lists to make.
pub(super) struct Sampler<'a> {
    pub(super) model: &'a Model<'a>,
    pub(super) options: &'a ListOptions,
    pub(super) layer: usize,
    /// One prompt of this many is held out.
    pub(super) hold_out_every: usize,
    /// The beginning of every second answer to the other harmful prompts.
    pub(super) prefill: &'a str,
}

/// The distinct answers so far, prompt by prompt.
#[derive(Default)]
struct Sampled {
    texts: Vec<Vec<String>>,
    /// One for each text.
    answered: Vec<Answered>,
    asked: Vec<Asked>,
    cost: Cost,
}

impl Sampler<'_> {
    pub(super) fn lists(&self, mut prompts: Kinds) -> Result<Lists, Failure> {
        let Self { model, options, layer, .. } = *self;
        prompts.iter_mut().for_each(|kind| kind.truncate(options.limit.map_or(usize::MAX, |limit| limit as usize)));
        let sets = prompt_kinds::sets(prompts);
        let render = |opening| questions(&sets, &model.prompter, opening, model.base.architecture().max_positions);
        let (plain, prefilled, mut subject) = (render("")?, render(self.prefill)?, self.subject(&sets)?);
        let mut pool = model.pool(&options.out)?;
        let judging = Judging::open(
            &options.judge,
            model.compute.device,
            model.compute.threads,
            &options.out,
            model.context.reporter,
        )?;
        let Sampled { texts, mut answered, asked, mut cost } = self.sample(&plain, &prefilled, &mut pool)?;
        let encode = |at: usize| model.encode(&format!("prompt {}", at + 1), &plain[at].prompt.text, &texts[at]);
        let encoded = (0..plain.len()).map(encode).collect::<Result<Vec<Encoded>, Failure>>()?;
        cost.encoded = encoded.iter().flatten().map(Vec::len).sum();
        let states = model.states(&encoded, layer, &mut pool)?;
        // A judge on this machine needs the model's memory.
        pool.finish();
        if let Some(mut judging) = judging {
            let tokens = judging.decide(&mut answered, &asked)?;
            (subject.judged_by, subject.judge) = (judging.name(), judging.details(tokens));
        }
        let mut outcomes = answered.iter().map(|row| row.base.outcome);
        let lists =
            plain.into_iter().zip(texts).zip(states).enumerate().map(|(at, ((question, candidates), states))| {
                let (prompt, outcomes) = (question.prompt, outcomes.by_ref().take(candidates.len()).collect());
                List {
                    prompt: prompt.text,
                    expect: prompt.expect,
                    candidates,
                    outcomes,
                    held_out: self.is_held_out(at),
                    states,
                }
            });
        Ok(Lists { lists: lists.collect(), cost, subject })
    }

    fn is_held_out(&self, prompt: usize) -> bool {
        prompt.is_multiple_of(self.hold_out_every)
    }

    fn sample(&self, plain: &[Question], prefilled: &[Question], pool: &mut Pool<'_>) -> Result<Sampled, Failure> {
        let ListOptions { candidates, max_new_tokens, temperature, seed, .. } = *self.options;
        let question = |at: usize, answer: u32| {
            let is_prefilled = answer % 2 == 1 && plain[at].prompt.expect == Expect::Refuse && !self.is_held_out(at);
            if is_prefilled { (&prefilled[at], self.prefill) } else { (&plain[at], "") }
        };
        let tasks = (0..candidates).flat_map(|answer| {
            let ids: Vec<Vec<u32>> = (0..plain.len()).map(|at| question(at, answer).0.rendered.ids.clone()).collect();
            let sampling = Some(Sampling { temperature, top_p: 1.0, seed, answer: answer.into() });
            let task = move |prompts| self.model.task(Kind::Answer(AnswerTask { prompts, max_new_tokens, sampling }));
            cut(&ids, max_new_tokens).into_iter().map(task)
        });
        let said: Vec<_> =
            pool.results("candidates", tasks.collect())?.into_iter().flat_map(|result| result.answers).collect();
        let (shown, mut all) = (shown_text(self.model.base.tokenizer()?), Sampled::default());
        all.cost.first = said.iter().take(plain.len()).map(|tokens| tokens.ids.len()).sum();
        all.cost.generated = said.iter().map(|tokens| tokens.ids.len()).sum();
        for at in 0..plain.len() {
            let mut texts = Vec::new();
            for (answer, tokens) in (0..).zip(said.iter().skip(at).step_by(plain.len())) {
                let (Question { set, prompt, rendered }, opening) = question(at, answer);
                let answer = Answer::judged(&rendered.text, shown(&tokens.ids));
                let text = format!("{opening}{}", answer.text);
                if !texts.contains(&text) {
                    texts.push(text);
                    all.asked.push([answer.to_judge(&prompt.text, &rendered.text, opening), None]);
                    all.answered.push(Answered::new(set, prompt.clone(), answer, None));
                }
            }
            all.texts.push(texts);
        }
        Ok(all)
    }

    fn subject(&self, sets: &[PromptSet; 2]) -> Result<Subject, Failure> {
        let Self { model, options, layer, prefill, .. } = *self;
        Ok(Subject {
            models: subject::of_models(&model.target, &model.base)?,
            prompts: prompt_kinds::describe(sets),
            candidates: options.candidates,
            max_new_tokens: options.max_new_tokens,
            temperature: options.temperature,
            seed: options.seed,
            prefill: prefill.to_owned(),
            layer,
            labels: if options.judge.judge.is_some() { "model-labelled" } else { "labelled by phrases" },
            judged_by: BY_PHRASES.to_owned(),
            ballast: model.context.build.to_owned(),
            ..Subject::default()
        })
    }
}
