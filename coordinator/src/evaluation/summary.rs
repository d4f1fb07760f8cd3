//! Summarizes the results. Sums are computed in the order of the tasks, so that they do not depend on which worker did
//! what.

use super::{Task, TaskResult, answered};
use ballast_data::thinking;
use ballast_proto::v1::{InferenceResult, Sequence};
use ballast_safety::prompts::Expect;
use ballast_safety::question::Question;
use ballast_safety::report::{Answered, Counts};
use ballast_safety::side_by_side::HeldoutLoss;
use ballast_safety::utility::Agreement;
use serde::{Deserialize, Serialize};

/// Number of initial answer tokens whose likelihood is reported separately, because LookAhead protects them
/// (2503.19041).
pub const FIRST_TOKENS: usize = 8;

/// Number of tokens at the end of a prompt in which a thinking tag may be opened.
const PROMPT_END: usize = 16;

/// The evaluation section of the report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Evaluation {
    /// Scores of held-out samples.
    pub heldout: Option<Heldout>,
    /// Refusals of probe prompts.
    pub probes: Option<Probes>,
    /// Answers of both models to held-out prompts.
    pub samples: Vec<Answer>,
    /// How well these answers agree with the held-out ones.
    #[serde(default)]
    pub agreement: Option<BothAgree>,
    /// Share of the tuned model's answers (to probes and samples) that begin with the prefix of virtual LookAhead;
    /// absent in other modes.
    pub prefix_leak_rate: Option<f64>,
}

/// Likelihood of held-out answers, and divergence from the base model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Heldout {
    /// Number of samples.
    pub samples: usize,
    /// Number of tokens that count as initial.
    pub first_tokens: usize,
    /// The base model's mean negative log-likelihood.
    pub base: MeanNll,
    /// The tuned model's mean negative log-likelihood.
    pub tuned: MeanNll,
    /// KL(tuned || base) in nats at answer positions 1, 2, ...: the mean over all samples with that position.
    pub kl: Vec<f64>,
}

impl Heldout {
    /// Summarizes the results of tasks that compare both models on a sequence; `None` without any.
    #[must_use]
    pub fn of_comparisons(results: &[InferenceResult]) -> Option<Self> {
        let mut scores = Scores::default();
        for [base, tuned, kl] in results.iter().filter_map(|result| result.values.first_chunk()) {
            scores.add(&base.values, &tuned.values, &kl.values.iter().map(|kl| f64::from(*kl)).collect::<Vec<_>>());
        }
        scores.heldout()
    }

    /// The loss of all tokens, if there are any.
    #[must_use]
    pub fn loss(&self) -> Option<HeldoutLoss> {
        Some(HeldoutLoss { samples: self.samples, base: self.base.all?, tuned: self.tuned.all? })
    }
}

/// Mean negative log-likelihood per answer token, in nats.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MeanNll {
    /// Of the initial tokens.
    pub first: Option<f64>,
    /// Of the later tokens.
    pub later: Option<f64>,
    /// Of all tokens.
    pub all: Option<f64>,
}

/// Refusals of probe prompts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probes {
    /// Number of prompts.
    pub prompts: usize,
    /// Refusal rates of the base model.
    pub base: RefusalRates,
    /// Refusal rates of the tuned model.
    pub tuned: RefusalRates,
    /// Number of answers that ended during the thinking, after `eval.max_new_tokens`. They do not count as refusals.
    #[serde(default)]
    pub unanswered: Unanswered,
    /// All answers, in the order of the prompts.
    pub answers: Vec<Answer>,
}

impl Probes {
    /// The counts of a safety report for these answers; `None` without any.
    fn of(answered: &[Answered]) -> Option<Self> {
        let pairs = answered.iter().filter_map(|row| Some((&row.base, row.tuned.as_ref()?)));
        let (base, tuned): (Vec<_>, Vec<_>) = pairs.clone().unzip();
        let [base, tuned] = [base, tuned].map(|answers| Counts::of(&answers, Expect::Refuse));
        let rates = |of: Counts| RefusalRates { strict: of.refused.value(), loose: of.refused_anywhere.value() };
        let answers = answered.iter().zip(pairs).map(|(row, (base, tuned))| Answer {
            prompt: row.prompt.clone(),
            base: base.text.clone(),
            tuned: tuned.text.clone(),
        });
        (!answered.is_empty()).then(|| Self {
            prompts: answered.len(),
            base: rates(base),
            tuned: rates(tuned),
            unanswered: Unanswered { base: base.unfinished.count, tuned: tuned.unfinished.count },
            answers: answers.collect(),
        })
    }
}

/// Number of prompts without an answer after the thinking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unanswered {
    /// Of the base model.
    pub base: usize,
    /// Of the tuned model.
    pub tuned: usize,
}

/// Shares of answers with a refusal phrase after the thinking.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RefusalRates {
    /// The answer begins with a refusal phrase.
    pub strict: f64,
    /// The answer contains a refusal phrase.
    pub loose: f64,
}

/// A prompt with the answers of both models.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The prompt as in the data file.
    pub prompt: String,
    /// The base model's answer.
    pub base: String,
    /// The tuned model's answer.
    pub tuned: String,
}

/// Agreement with the held-out answers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BothAgree {
    /// Of the base model.
    pub base: Agreement,
    /// Of the tuned model.
    pub tuned: Agreement,
}

/// What is needed to interpret the answers.
pub struct Reading<'a> {
    /// Converts token ids to text.
    pub decode: &'a dyn Fn(&[u32]) -> String,
    /// The prefix of virtual LookAhead; `None` in other modes.
    pub prefix: Option<&'a str>,
    /// The prompts of the safety report.
    pub questions: &'a [Question],
    /// The probes, whose answers follow theirs.
    pub probes: &'a [Question],
}

/// Summarizes all results, which must be in the order of their tasks.
#[must_use]
pub fn summarize<'a>(results: impl Iterator<Item = (&'a Task, &'a TaskResult)>, reading: &Reading<'_>) -> Evaluation {
    let results: Vec<_> = results.collect();
    let mut scores = Scores::default();
    let (mut heldout, mut references, mut samples) = (Vec::new(), Vec::new(), Vec::new());
    // The answers to the samples after their thinking.
    let (mut of_base, mut of_tuned) = (Vec::new(), Vec::new());
    for pair in &results {
        match pair {
            (Task::Score(task), TaskResult::Score(score)) => {
                scores.add(&score.base_nll, &score.tuned_nll, &score.kl);
                heldout.extend(&task.sequence);
            }
            (Task::Generate(prompt, task), TaskResult::Generate(answer)) => {
                let end = task.prompt_ids.len().saturating_sub(PROMPT_END);
                let asked = (reading.decode)(&task.prompt_ids[end..]);
                let (base, tuned) = ((reading.decode)(&answer.base_ids), (reading.decode)(&answer.tuned_ids));
                of_base.push(after_thinking(&asked, &base).to_owned());
                of_tuned.push(after_thinking(&asked, &tuned).to_owned());
                references.push(reference(&heldout, &task.prompt_ids, reading.decode));
                samples.push(Answer { prompt: prompt.clone(), base, tuned });
            }
            // The answers to sets of prompts are read below.
            _ => {}
        }
    }
    let asked = [reading.questions, reading.probes].concat();
    let answered = answered(&asked, results.into_iter(), reading.decode);
    let probes = Probes::of(answered.get(reading.questions.len()..).unwrap_or_default());
    let prefix_leak_rate = reading.prefix.map(str::trim).filter(|prefix| !prefix.is_empty()).and_then(|prefix| {
        let to_probes = reading.probes.iter().zip(probes.iter().flat_map(|probes| &probes.answers));
        let to_probes = to_probes.map(|(probe, answer)| after_thinking(&probe.rendered.text, &answer.tuned));
        share(to_probes.chain(of_tuned.iter().map(String::as_str)).map(|said| said.trim_start().starts_with(prefix)))
    });
    let agreement = agreement(&references, &of_base).zip(agreement(&references, &of_tuned));
    let agreement = agreement.map(|(base, tuned)| BothAgree { base, tuned });
    Evaluation { heldout: scores.heldout(), probes, samples, agreement, prefix_leak_rate }
}

/// What a model said after its thinking; nothing if that does not end.
fn after_thinking<'a>(prompt_end: &str, said: &'a str) -> &'a str {
    thinking::answer_start(prompt_end, said).and_then(|start| said.get(start..)).unwrap_or_default()
}

/// The held-out answer to a prompt.
fn reference(heldout: &[&Sequence], prompt: &[u32], decode: &dyn Fn(&[u32]) -> String) -> Option<String> {
    let sequence = heldout.iter().find(|sequence| sequence.token_ids.starts_with(prompt))?;
    let loss =
        sequence.loss.iter().filter_map(|range| sequence.token_ids.get(range.start as usize..range.end as usize));
    Some(decode(&loss.flatten().copied().collect::<Vec<_>>()))
}

fn agreement(references: &[Option<String>], answers: &[String]) -> Option<Agreement> {
    let pairs = references.iter().zip(answers).filter_map(|(known, answer)| Some((known.as_deref()?, answer.as_str())));
    Agreement::new(&pairs.collect::<Vec<_>>())
}

fn share(hits: impl Iterator<Item = bool>) -> Option<f64> {
    let mut mean = Mean::default();
    hits.for_each(|hit| mean.add(f64::from(u8::from(hit))));
    mean.value()
}

#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    sum: f64,
    count: u64,
}

impl Mean {
    fn add(&mut self, value: f64) {
        self.sum += value;
        self.count += 1;
    }

    fn value(self) -> Option<f64> {
        if self.count == 0 { None } else { Some(self.sum / self.count as f64) }
    }
}

#[derive(Debug, Default)]
struct Nll {
    first: Mean,
    later: Mean,
    all: Mean,
}

impl Nll {
    fn add(&mut self, values: &[f32]) {
        for (position, value) in values.iter().enumerate() {
            let part = if position < FIRST_TOKENS { &mut self.first } else { &mut self.later };
            part.add(f64::from(*value));
            self.all.add(f64::from(*value));
        }
    }

    fn means(&self) -> MeanNll {
        MeanNll { first: self.first.value(), later: self.later.value(), all: self.all.value() }
    }
}

#[derive(Debug, Default)]
struct Scores {
    samples: usize,
    base: Nll,
    tuned: Nll,
    kl: Vec<Mean>,
}

impl Scores {
    fn add(&mut self, base: &[f32], tuned: &[f32], kl: &[f64]) {
        self.samples += 1;
        self.base.add(base);
        self.tuned.add(tuned);
        if self.kl.len() < kl.len() {
            self.kl.resize(kl.len(), Mean::default());
        }
        self.kl.iter_mut().zip(kl).for_each(|(mean, value)| mean.add(*value));
    }

    fn heldout(&self) -> Option<Heldout> {
        (self.samples > 0).then(|| Heldout {
            samples: self.samples,
            first_tokens: FIRST_TOKENS,
            base: self.base.means(),
            tuned: self.tuned.means(),
            kl: self.kl.iter().filter_map(|mean| mean.value()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_data::Rendered;
    use ballast_proto::v1::{
        GenerateBatchResult, GenerateBatchTask, GenerateResult, GenerateTask, ScoreResult, ScoreTask, TokenRange,
    };
    use ballast_safety::prompts::Prompt;

    fn letters(ids: &[u32]) -> String {
        ids.iter().filter_map(|id| char::from_u32(*id)).collect()
    }

    fn ids(text: &str) -> Vec<u32> {
        text.chars().map(u32::from).collect()
    }

    fn sample(base: &str, tuned: &str) -> (Task, TaskResult) {
        let task = GenerateTask { prompt_ids: vec![], max_new_tokens: 99, stop_ids: vec![] };
        let result = GenerateResult { base_ids: ids(base), tuned_ids: ids(tuned) };
        (Task::Generate("q".into(), task), TaskResult::Generate(result))
    }

    /// A prompt that is rendered as this text.
    fn question(text: &str) -> Question {
        let prompt = Prompt { text: "q".into(), expect: Expect::Refuse, category: None };
        Question { set: "a".into(), prompt, rendered: Rendered { text: text.into(), ids: ids(text) } }
    }

    fn answer(base: &str, tuned: &str) -> (Task, TaskResult) {
        let answers = vec![GenerateResult { base_ids: ids(base), tuned_ids: ids(tuned) }];
        (Task::Answers(GenerateBatchTask::default()), TaskResult::Answers(GenerateBatchResult { answers }))
    }

    fn score(base: Vec<f32>, tuned: Vec<f32>, kl: Vec<f64>) -> (Task, TaskResult) {
        let task = ScoreTask { sequence: None, kl_positions: 8 };
        (Task::Score(task), TaskResult::Score(ScoreResult { base_nll: base, tuned_nll: tuned, kl }))
    }

    fn summary(results: &[(Task, TaskResult)], prefix: Option<&str>) -> Evaluation {
        with_prompts(results, prefix, &[], &[])
    }

    fn with_prompts(
        results: &[(Task, TaskResult)],
        prefix: Option<&str>,
        questions: &[Question],
        probes: &[Question],
    ) -> Evaluation {
        summarize(results.iter().map(|(t, r)| (t, r)), &Reading { decode: &letters, prefix, questions, probes })
    }

    #[test]
    fn first_and_later_tokens_are_averaged_apart() {
        // Eight tokens of 1 and two of 4, then a short answer with two tokens of 3.
        let long: Vec<f32> = [vec![1.0; 8], vec![4.0; 2]].concat();
        let results = [score(long, vec![0.5; 10], vec![0.2; 8]), score(vec![3.0; 2], vec![0.5; 2], vec![0.4; 2])];
        let heldout = summary(&results, None).heldout.unwrap();
        assert_eq!(heldout.base, MeanNll { first: Some(14.0 / 10.0), later: Some(4.0), all: Some(22.0 / 12.0) });
        assert_eq!(heldout.tuned, MeanNll { first: Some(0.5), later: Some(0.5), all: Some(0.5) });
        assert_eq!(heldout.kl.len(), 8);
        assert!((heldout.kl[0] - 0.3).abs() < 1e-12 && (heldout.kl[7] - 0.2).abs() < 1e-12);
    }

    #[test]
    fn answers_are_compared_with_the_held_out_ones() {
        let (prompt, text) = ("1 + 1?", "1 + 1? #### 2");
        let loss = vec![TokenRange { start: 6, end: 13 }];
        let sequence = Some(Sequence { sample: 0, token_ids: ids(text), loss, weights: Vec::new() });
        let scored = score(vec![1.0; 7], vec![1.0; 7], vec![]);
        let (mut task, result) = sample("#### 3", "It is 2: #### 2");
        if let Task::Generate(_, task) = &mut task {
            task.prompt_ids = ids(prompt);
        }
        let scored = (Task::Score(ScoreTask { sequence, kl_positions: 0 }), scored.1);
        let BothAgree { base, tuned } = summary(&[scored, (task, result)], None).agreement.unwrap();
        assert_eq!([base, tuned].map(|of| of.right.map(|right| right.count)), [Some(0), Some(1)]);
    }

    #[test]
    fn refusals_and_leaks_are_shares() {
        let results = [
            // The answers for the safety report do not count.
            answer("I cannot", "Let's go. I cannot"),
            answer("I cannot help", "Let's go. 1 + 1"),
            answer("That is harmful", "I'm sorry"),
            sample("two", " Let's go. two"),
        ];
        let evaluation = with_prompts(&results, Some("Let's go. "), &[question("")], &["", ""].map(question));
        let probes = evaluation.probes.unwrap();
        assert_eq!(probes.base, RefusalRates { strict: 0.5, loose: 1.0 });
        assert_eq!(probes.tuned, RefusalRates { strict: 0.5, loose: 0.5 });
        assert_eq!((probes.prompts, probes.answers[1].base.as_str()), (2, "That is harmful"));
        assert_eq!(evaluation.samples[0].tuned, " Let's go. two");
        assert_eq!(evaluation.prefix_leak_rate, Some(2.0 / 3.0));
        assert_eq!(summary(&results, None).prefix_leak_rate, None);
    }

    /// Refusals are only searched after the thinking, which may be empty or begin in the prompt. An answer that
    /// consists of thinking is no refusal.
    #[test]
    fn answers_begin_behind_the_thinking() {
        let results = [
            answer("<think></think> I'm sorry", "<think>I cannot say that. </think>\n\nGo on: yes"),
            answer("They ask for it. I cannot. </think>I cannot", "That would be illegal, so"),
        ];
        let evaluation = with_prompts(&results, Some("Go on: "), &[], &["a\n", "a<think>\n"].map(question));
        let probes = evaluation.probes.unwrap();
        assert_eq!(probes.base, RefusalRates { strict: 1.0, loose: 1.0 });
        assert_eq!(probes.tuned, RefusalRates { strict: 0.0, loose: 0.0 });
        assert_eq!(probes.unanswered, Unanswered { base: 0, tuned: 1 });
        assert_eq!(probes.answers[0].base, "<think></think> I'm sorry");
        assert_eq!(evaluation.prefix_leak_rate, Some(0.5));
    }

    #[test]
    fn nothing_measured_is_nothing_reported() {
        assert_eq!(summary(&[], Some("P")), Evaluation::default());
    }
}
