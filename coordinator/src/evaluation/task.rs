//! Evaluation tasks, and validation of their results.

use super::answers;
use ballast_common::{ErrorCode, Failure};
use ballast_data::HeldoutPrompt;
use ballast_proto::v1::{
    GenerateBatchResult, GenerateBatchTask, GenerateResult, GenerateTask, ScoreResult, ScoreTask, Sequence,
    next_task_response::Task as WireTask, task_result::Result as WireResult,
};
use ballast_runfile::RunFile;
use ballast_safety::question::Question;

/// An evaluation task.
#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// Score a held-out sample.
    Score(ScoreTask),
    /// Answer a held-out prompt. Its text is for the report.
    Generate(String, GenerateTask),
    /// Answer some prompts of the safety report, or some probes.
    Answers(GenerateBatchTask),
}

/// A result that matches its task.
#[derive(Clone, Debug, PartialEq)]
pub enum TaskResult {
    /// Result of [`Task::Score`].
    Score(ScoreResult),
    /// Result of [`Task::Generate`].
    Generate(GenerateResult),
    /// Result of [`Task::Answers`].
    Answers(GenerateBatchResult),
}

/// Everything that is evaluated at the end of a run.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// Held-out samples to score.
    pub heldout: &'a [Sequence],
    /// Held-out prompts; the first `eval.samples` are answered.
    pub heldout_prompts: &'a [HeldoutPrompt],
    /// Prompts of the safety report.
    pub questions: &'a [Question],
    /// Prompts of `eval.probes`.
    pub probes: &'a [Question],
}

/// All tasks of a run.
#[must_use]
pub fn build(run: &RunFile, inputs: Inputs<'_>, stop_ids: &[u32]) -> Vec<Task> {
    let (eval, Inputs { heldout, heldout_prompts, probes, questions }) = (&run.eval, inputs);
    let scores = heldout
        .iter()
        .map(|sequence| Task::Score(ScoreTask { sequence: Some(sequence.clone()), kl_positions: eval.kl_positions }));
    let samples = heldout_prompts.iter().take(eval.samples).map(|HeldoutPrompt { text, ids }| {
        let task =
            GenerateTask { prompt_ids: ids.clone(), max_new_tokens: eval.max_new_tokens, stop_ids: stop_ids.to_vec() };
        Task::Generate(text.clone(), task)
    });
    // Probes never share a task with the prompts of the safety report, whose answers must not depend on them.
    let answers = [questions, probes].map(|asked| answers::tasks(run, asked, eval.max_new_tokens, stop_ids));
    scores.chain(samples).chain(answers.into_iter().flatten().map(Task::Answers)).collect()
}

fn loss_tokens(sequence: &Sequence) -> usize {
    sequence.loss.iter().map(|range| range.end.saturating_sub(range.start) as usize).sum()
}

fn check_length(answer: &GenerateResult, most: u32) -> Result<(), String> {
    let longest = answer.base_ids.len().max(answer.tuned_ids.len());
    if longest <= most as usize {
        return Ok(());
    }
    Err(format!("{longest} generated tokens, at most {most} were asked for"))
}

impl Task {
    /// The task as a protocol message.
    #[must_use]
    pub fn to_wire(&self) -> WireTask {
        match self {
            Self::Score(task) => WireTask::Score(task.clone()),
            Self::Generate(_, task) => WireTask::Generate(task.clone()),
            Self::Answers(task) => WireTask::GenerateBatch(task.clone()),
        }
    }

    /// Checks that a result matches this task.
    ///
    /// # Errors
    /// `BadMessage` when it does not match, `NonFinite` when it contains NaN or infinity.
    pub fn accept(&self, result: WireResult) -> Result<TaskResult, Failure> {
        let bad = |what: String| Failure::new(ErrorCode::BadMessage, format!("evaluation result: {what}"));
        match (self, result) {
            (Self::Score(task), WireResult::Score(score)) => {
                let tokens = task.sequence.as_ref().map_or(0, loss_tokens);
                let positions = tokens.min(task.kl_positions as usize);
                let found = (score.base_nll.len(), score.tuned_nll.len(), score.kl.len());
                if found != (tokens, tokens, positions) {
                    let expected = (tokens, tokens, positions);
                    return Err(bad(format!("{found:?} values of base, tuned and kl, expected {expected:?}")));
                }
                let nll = score.base_nll.iter().chain(&score.tuned_nll);
                if !nll.into_iter().all(|v| v.is_finite()) || !score.kl.iter().all(|v| v.is_finite()) {
                    return Err(Failure::new(ErrorCode::NonFinite, "evaluation of a held-out sample is not finite"));
                }
                Ok(TaskResult::Score(score))
            }
            (Self::Generate(_, task), WireResult::Generate(answer)) => {
                check_length(&answer, task.max_new_tokens).map_err(bad)?;
                Ok(TaskResult::Generate(answer))
            }
            (Self::Answers(task), WireResult::GenerateBatch(result)) => {
                let (found, expected) = (result.answers.len(), task.prompts.len());
                if found != expected {
                    return Err(bad(format!("{found} answers to {expected} prompts")));
                }
                result.answers.iter().try_for_each(|answer| check_length(answer, task.max_new_tokens)).map_err(bad)?;
                Ok(TaskResult::Answers(result))
            }
            _ => Err(bad("it is of another kind than its task".into())),
        }
    }
}
