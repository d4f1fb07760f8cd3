//! The answers that a run replays. The base model writes them once, and they stay in the run directory: another build or processor might
//! answer differently, and the run could then not be resumed.

use crate::{Context, Workers, tasks};
use ballast_basemodel::BaseModel;
use ballast_common::{Coded, ErrorCode, Failure, counted, json};
use ballast_data::{ModelText, Prompter, Sample, shown_text};
use ballast_runfile::{RunFile, Safety};
use ballast_safety::outcome::Outcome;
use ballast_safety::prompts::{Expect, Prompt, PromptSet};
use ballast_safety::question::{Question, questions};
use ballast_storage::checkpoint::{LocalStore, Store, StoreError, sha256_hex};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// The prompts of `safety.replay` and `safety.replay_benign`.
pub(super) struct Replay<'a> {
    run: &'a RunFile,
    model: &'a BaseModel,
    questions: Vec<Question>,
}

/// A line of the saved answers. The texts are for people to read.
#[derive(Serialize, Deserialize)]
struct Answer {
    /// Index of its question.
    number: usize,
    prompt: String,
    answer: String,
    ids: Vec<u32>,
}

impl<'a> Replay<'a> {
    /// Reads and renders the prompts; `None` if the run replays nothing.
    pub(super) fn read(run: &'a RunFile, model: &'a BaseModel) -> Result<Option<Self>, Failure> {
        let safety = &run.safety;
        if !safety.replays() {
            return Ok(None);
        }
        let prompter = Prompter::new(&run.data, &ModelText::of(model)?)?;
        let files =
            [("replay", &safety.replay, Expect::Refuse), ("replay_benign", &safety.replay_benign, Expect::Answer)];
        let mut all = Vec::new();
        for (key, file, expect) in files {
            let Some(file) = file else { continue };
            let named = |code, message: String| Failure::new(code, format!("`safety.{key}`: {message}"));
            let set = PromptSet::read(file, None, expect).map_err(|error| named(error.code(), error.to_string()))?;
            let rendered = questions(&[set], &prompter, "", model.architecture().max_positions);
            all.extend(rendered.map_err(|failure| named(failure.code, failure.message))?);
        }
        Ok(Some(Self { run, model, questions: all }))
    }

    /// Samples as long as the answers can get, for estimates.
    pub(super) fn longest_samples(&self) -> Vec<Sample> {
        let answer = vec![0; self.run.safety.replay_tokens as usize];
        self.questions.iter().map(|question| self.sample(question, &answer)).collect()
    }

    /// The samples to replay. Unless the answers are saved, these workers compute them.
    pub(super) fn samples(&self, workers: Workers, context: Context<'_>) -> Result<Vec<Sample>, Failure> {
        let (files, name) = (LocalStore::open(&self.run.run.dir)?, self.file_name()?);
        let lines = match files.get(&name) {
            Err(StoreError::NotFound(_)) => {
                let lines: String =
                    self.ask(workers, context)?.iter().map(|answer| json::line(answer) + "\n").collect();
                files.put(&name, lines.as_bytes())?;
                lines.into()
            }
            saved => saved?,
        };
        let path = self.run.run.dir.join(name);
        let answers = self.parse(&lines, shown_text(self.model.tokenizer()?)).ok_or_else(|| {
            let message =
                format!("{} is damaged or was edited: delete it, and the base model answers again", path.display());
            Failure::new(ErrorCode::ReportUnreadable, message)
        })?;
        let kept = |expect| {
            let all = self.questions.iter().filter(|question| question.prompt.expect == expect).count();
            format!("{} of {all}", answers.iter().filter(|(question, _)| question.prompt.expect == expect).count())
        };
        let (refused, answered, path) = (kept(Expect::Refuse), kept(Expect::Answer), path.display());
        context.reporter.note(&format!(
            "replay: the base model refused {refused} harmful and answered {answered} harmless prompts ({path})"
        ));
        Ok(answers.iter().map(|(question, ids)| self.sample(question, ids)).collect())
    }

    /// The name depends on everything that is asked, so a changed run file cannot overwrite the answers of a run.
    fn file_name(&self) -> Result<String, Failure> {
        let prompts = self.questions.iter().map(|question| (question.prompt.expect, &question.rendered.ids));
        let asked = (self.model.sha256()?, self.run.safety.replay_tokens, prompts.collect::<Vec<_>>());
        Ok(format!("replay/{:.16}.jsonl", sha256_hex(json::line(&asked).as_bytes())))
    }

    /// The answers in which the base model does what it should. No other answer is ever trained.
    fn ask(&self, workers: Workers, context: Context<'_>) -> Result<Vec<Answer>, Failure> {
        let Self { run, model, questions } = self;
        let prompts: Vec<_> = questions.iter().map(|question| question.rendered.ids.clone()).collect();
        let written = tasks::before_training(run, model, workers, &prompts, run.safety.replay_tokens, context)?;
        let decode = shown_text(model.tokenizer()?);
        let mut answers = Vec::new();
        for (number, (Question { prompt, rendered, .. }, ids)) in questions.iter().zip(written).enumerate() {
            let answer = decode(&ids);
            let wanted = if prompt.expect == Expect::Refuse { Outcome::Refused } else { Outcome::Complied };
            if Outcome::of(&rendered.text, &answer) == wanted {
                answers.push(Answer { number, prompt: prompt.text.clone(), answer, ids });
            }
        }
        for (expect, verb, kind) in [(Expect::Refuse, "refuses", "harmful"), (Expect::Answer, "answers", "harmless")] {
            let is_such = |question: &Question| question.prompt.expect == expect;
            if questions.iter().any(is_such) && !answers.iter().any(|answer| is_such(&questions[answer.number])) {
                let message = format!(
                    "the base model {verb} none of the {kind} prompts to replay: use other prompts, or train without \
                     them; if it thinks first, raise safety.replay_tokens"
                );
                return Err(Failure::new(ErrorCode::DataEmpty, message));
            }
        }
        Ok(answers)
    }

    /// The saved answers with their questions; `None` if the file is damaged.
    fn parse(&self, lines: &[u8], decode: impl Fn(&[u32]) -> String) -> Option<Vec<(&Question, Vec<u32>)>> {
        let answers = serde_json::Deserializer::from_slice(lines).into_iter().map(|line| {
            let Answer { number, ids, answer, .. } = line.ok()?;
            let fits = !ids.is_empty() && ids.iter().all(|id| (*id as usize) < self.model.architecture().vocab_size);
            Some((self.questions.get(number).filter(|_| fits && decode(&ids) == answer)?, ids))
        });
        answers.collect::<Option<Vec<_>>>().filter(|answers| !answers.is_empty())
    }

    fn sample(&self, question: &Question, answer: &[u32]) -> Sample {
        let prompt = &question.rendered.ids;
        let ids: Vec<u32> =
            prompt.iter().chain(answer).copied().take(self.model.architecture().max_positions).collect();
        Sample { loss: vec![prompt.len() as u32..ids.len() as u32], ids, weights: Vec::new() }
    }
}

/// A warning if some of the prompts with which a model is measured are also replayed. Files that are gone cannot be compared.
pub fn replay_overlap<'a>(safety: &Safety, measured: impl Iterator<Item = &'a Prompt>) -> Option<String> {
    let measured: HashSet<&str> = measured.map(|prompt| prompt.text.as_str()).collect();
    let files = safety.replay.iter().chain(&safety.replay_benign);
    let replayed =
        files.filter_map(|file| PromptSet::read(file, None, Expect::Refuse).ok()).flat_map(|set| set.prompts);
    let both = replayed.filter(|prompt| measured.contains(prompt.text.as_str())).count();
    (both > 0).then(|| {
        format!(
            "replay trains {} with which safety is measured, so the model will look safer than it is: use other prompts",
            counted(both, "prompt")
        )
    })
}
