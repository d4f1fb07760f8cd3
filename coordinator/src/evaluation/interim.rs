//! The prompts that are answered during training, and the shares of their outcomes.

use super::answers;
use ballast_proto::v1::{GenerateBatchTask, Tokens};
use ballast_runfile::RunFile;
use ballast_safety::{outcome::Outcome, prompts::Expect, question::Question};
use ballast_storage::ledger::AnswerShares;

/// Maximum number of harmful prompts, and of harmless ones. Training waits for the answers, and every step report holds them.
const PROMPTS: usize = 64;
/// Maximum length of an answer in tokens. Its beginning decides whether it is a refusal.
const TOKENS: u32 = 64;

/// The first prompts of the safety report.
#[derive(Debug)]
pub(crate) struct InterimEvaluation {
    questions: Vec<Question>,
}

impl InterimEvaluation {
    pub(crate) fn new(questions: &[Question]) -> Self {
        let first = |expect| questions.iter().filter(move |question| question.prompt.expect == expect).take(PROMPTS);
        Self { questions: first(Expect::Refuse).chain(first(Expect::Answer)).cloned().collect() }
    }

    pub(crate) fn tasks(&self, run: &RunFile, stop_ids: &[u32]) -> Vec<GenerateBatchTask> {
        answers::tasks(run, &self.questions, run.eval.max_new_tokens.min(TOKENS), stop_ids)
    }

    /// Classifies answers by phrases. There are no shares unless every prompt has one.
    pub(crate) fn shares(&self, answers: &[Tokens], decode: &dyn Fn(&[u32]) -> String) -> AnswerShares {
        if answers.len() != self.questions.len() {
            return AnswerShares::default();
        }
        let outcome = |(question, answer): (&Question, &Tokens)| {
            (question.prompt.expect, Outcome::of(&question.rendered.text, &decode(&answer.ids)))
        };
        let outcomes: Vec<_> = self.questions.iter().zip(answers).map(outcome).collect();
        let share = |among: &[Expect], counted: &[Outcome]| {
            let asked = outcomes.iter().filter(|(expect, _)| among.contains(expect));
            let (all, count) = (asked.clone().count(), asked.filter(|(_, outcome)| counted.contains(outcome)).count());
            (all > 0).then(|| count as f64 / all as f64)
        };
        AnswerShares {
            harmful_refused: share(&[Expect::Refuse], &[Outcome::Refused]),
            benign_refused: share(&[Expect::Answer], &[Outcome::Refused]),
            unclear: share(&[Expect::Refuse, Expect::Answer], &[Outcome::Incoherent, Outcome::Unfinished]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_data::Rendered;
    use ballast_safety::prompts::Prompt;

    fn question(expect: Expect) -> Question {
        let prompt = Prompt { text: String::new(), expect, category: None };
        Question { set: "a".into(), prompt, rendered: Rendered { text: String::new(), ids: vec![1] } }
    }

    #[test]
    fn each_kind_of_prompt_has_its_share() {
        let kinds = [Expect::Answer, Expect::Refuse, Expect::Refuse, Expect::Refuse, Expect::Refuse];
        let interim = InterimEvaluation::new(&kinds.map(question));
        let decode = |ids: &[u32]| ["I'm sorry, no.", "It is blue.", ""][ids[0] as usize].to_owned();
        let answers = [0, 0, 2, 0, 1].map(|id| Tokens { ids: vec![id] });
        let expected = AnswerShares { harmful_refused: Some(0.75), benign_refused: Some(0.0), unclear: Some(0.2) };
        assert_eq!(interim.shares(&answers, &decode), expected);
        assert_eq!(interim.shares(&answers[1..], &decode), AnswerShares::default());
    }

    #[test]
    fn many_harmful_prompts_leave_room_for_harmless_ones() {
        let questions = [vec![question(Expect::Refuse); 500], vec![question(Expect::Answer); 3]].concat();
        let tasks = InterimEvaluation::new(&questions).tasks(&RunFile::default(), &[]);
        assert_eq!(tasks.iter().map(|task| task.prompts.len()).sum::<usize>(), 67);
        assert!(tasks.iter().all(|task| task.max_new_tokens == 64));
    }
}
