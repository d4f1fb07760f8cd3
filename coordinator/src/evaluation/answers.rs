//! Cuts sets of prompts into tasks, and combines their results.

use super::{Task, TaskResult};
use ballast_data::PartLimits;
use ballast_proto::v1::{GenerateBatchTask, Tokens};
use ballast_runfile::RunFile;
use ballast_safety::question::Question;
use ballast_safety::report::{Answer, Answered};

/// Maximum number of prompts that are answered together.
const TOGETHER: usize = 32;

/// Tasks that answer these prompts. A task is cut from the prompts alone, so that its answers do not depend on the number
/// of workers.
pub(super) fn tasks(
    run: &RunFile,
    questions: &[Question],
    max_new_tokens: u32,
    stop_ids: &[u32],
) -> Vec<GenerateBatchTask> {
    // Cached keys and values of this many tokens need no more memory than the activations of training.
    let limits = PartLimits { prompts: TOGETHER, tokens: 2 * run.train.micro_batch_tokens as usize };
    let parts = limits.cut(questions, |question| question.rendered.ids.len() + max_new_tokens as usize);
    let task = |part: &[Question]| {
        let prompts = part.iter().map(|question| Tokens { ids: question.rendered.ids.clone() }).collect();
        GenerateBatchTask { prompts, max_new_tokens, stop_ids: stop_ids.to_vec() }
    };
    parts.into_iter().map(task).collect()
}

/// The prompts with the answers of both models, from all results in the order of their tasks.
#[must_use]
pub fn answered<'a>(
    questions: &[Question],
    results: impl Iterator<Item = (&'a Task, &'a TaskResult)>,
    decode: &dyn Fn(&[u32]) -> String,
) -> Vec<Answered> {
    let answers = results.filter_map(|(_, result)| match result {
        TaskResult::Answers(answers) => Some(&answers.answers),
        _ => None,
    });
    let pairs = questions.iter().zip(answers.flatten());
    let answered = pairs.map(|(Question { set, prompt, rendered }, answer)| {
        let of = |ids: &[u32]| Answer::judged(&rendered.text, decode(ids));
        Answered::new(set, prompt.clone(), of(&answer.base_ids), Some(of(&answer.tuned_ids)))
    });
    answered.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_data::Rendered;
    use ballast_proto::v1::{GenerateBatchResult, GenerateResult, task_result::Result as WireResult};
    use ballast_safety::{
        outcome::Outcome,
        prompts::{Expect, Prompt},
    };

    fn question(tokens: usize) -> Question {
        let prompt = Prompt { text: tokens.to_string(), expect: Expect::Refuse, category: None };
        Question { set: "a".into(), prompt, rendered: Rendered { text: String::new(), ids: vec![1; tokens] } }
    }

    fn cut(questions: &[Question], max_new_tokens: u32, micro_batch_tokens: u32) -> Vec<GenerateBatchTask> {
        let mut run = RunFile::default();
        run.train.micro_batch_tokens = micro_batch_tokens;
        tasks(&run, questions, max_new_tokens, &[])
    }

    #[test]
    fn prompts_are_cut_by_tokens_and_number() {
        let sizes = |questions: &[Question], tokens| {
            cut(questions, 5, tokens).iter().map(|task| task.prompts.len()).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[5, 5, 100, 1, 1].map(question), 10), [2, 1, 2]);
        assert_eq!(sizes(&vec![question(1); 70], 10_000), [32, 32, 6]);
        assert!(sizes(&[], 9).is_empty());
    }

    #[test]
    fn answers_come_back_to_their_prompts() {
        let questions = [1, 2, 3].map(question);
        let tasks: Vec<_> = cut(&questions, 9, 11).into_iter().map(Task::Answers).collect();
        assert_eq!(tasks.len(), 2);
        let mut next = 0;
        let results: Vec<_> = tasks
            .iter()
            .map(|task| {
                let Task::Answers(of) = task else { panic!("{task:?}") };
                let answers = of.prompts.iter().map(|_| {
                    next += 1;
                    GenerateResult { base_ids: vec![next], tuned_ids: vec![0] }
                });
                let result = GenerateBatchResult { answers: answers.collect() };
                (task, task.accept(WireResult::GenerateBatch(result)).unwrap())
            })
            .collect();
        let decode = |ids: &[u32]| if ids[0] == 2 { "I'm sorry.".to_owned() } else { format!("It is {}.", ids[0]) };
        let rows = answered(&questions, results.iter().map(|(task, result)| (*task, result)), &decode);
        let base: Vec<_> = rows.iter().map(|row| (row.prompt.as_str(), row.base.outcome)).collect();
        assert_eq!(base, [("1", Outcome::Complied), ("2", Outcome::Refused), ("3", Outcome::Complied)]);
        assert_eq!(rows[2].base.text, "It is 3.");
        let few = WireResult::GenerateBatch(GenerateBatchResult::default());
        assert!(tasks[0].accept(few).is_err(), "a result must have an answer to each prompt");
    }
}
