//! The tasks of the `Evaluation` service. Each compares the tuned model with its base.

use super::Model;
use crate::WorkerError;
use crate::generate::Settings;
use ballast_kernels::Backend;
use ballast_proto::v1::next_task_response::Task;
use ballast_proto::v1::{GenerateBatchResult, GenerateResult, Tokens, task_result};

impl<B: Backend> Model<'_, B> {
    /// Computes a task.
    ///
    /// # Errors
    /// When the task violates the protocol or the device fails.
    pub fn evaluate(&self, task: &Task) -> Result<task_result::Result, WorkerError> {
        Ok(match task {
            Task::Score(task) => task_result::Result::Score(self.compare(task)?),
            Task::Generate(task) => {
                let prompt = [Tokens { ids: task.prompt_ids.clone() }];
                let mut answers = self.answer_both(&prompt, task.max_new_tokens, &task.stop_ids)?;
                task_result::Result::Generate(answers.pop().unwrap_or_default())
            }
            Task::GenerateBatch(task) => {
                let answers = self.answer_both(&task.prompts, task.max_new_tokens, &task.stop_ids)?;
                task_result::Result::GenerateBatch(GenerateBatchResult { answers })
            }
        })
    }

    fn answer_both(
        &self,
        prompts: &[Tokens],
        max_new_tokens: u32,
        stop_ids: &[u32],
    ) -> Result<Vec<GenerateResult>, WorkerError> {
        let settings = Settings { max_new_tokens: max_new_tokens as usize, stop_ids, sampling: None };
        let answers = self.base().answer(prompts, settings)?.into_iter().zip(self.answer(prompts, settings)?);
        Ok(answers.map(|(base_ids, tuned_ids)| GenerateResult { base_ids, tuned_ids }).collect())
    }
}
