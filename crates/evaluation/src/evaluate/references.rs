//! Compares the models' answers to held-out prompts with the held-out answers.

use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_data::{Sample, shown_text, thinking};
use ballast_launch::Target;
use ballast_launch::tasks::{Pool, cut};
use ballast_proto::v1::InferenceTask;
use ballast_safety::utility::{Agreement, Utility};

/// Held-out prompts, each with its first answer.
pub(super) struct References {
    prompts: Vec<Vec<u32>>,
    answers: Vec<Vec<u32>>,
}

impl References {
    /// The first `count` samples that have a prompt.
    pub(super) fn first(count: u32, samples: &[Sample]) -> Result<Self, Failure> {
        // The loss of plain text begins after its first token.
        let pairs = samples.iter().filter(|sample| sample.prompt().len() > 1).filter_map(|sample| {
            let answer = sample.loss.first()?;
            Some((sample.prompt().to_vec(), sample.ids.get(answer.start as usize..answer.end as usize)?.to_vec()))
        });
        let (prompts, answers): (Vec<_>, _) = pairs.take(count as usize).unzip();
        if prompts.is_empty() {
            let message =
                "the rows of --heldout are plain text, without a prompt to answer: leave out --heldout-answers";
            return Err(Failure::new(ErrorCode::DataEmpty, message));
        }
        Ok(Self { prompts, answers })
    }

    /// Lets the models answer greedily, and compares what they say after their thinking.
    pub(super) fn compare(
        &self,
        target: &Target,
        model: &BaseModel,
        new_tokens: u32,
        pool: &mut Pool<'_>,
    ) -> Result<Option<Utility>, Failure> {
        let shown = shown_text(model.tokenizer()?);
        let tasks = target.models().iter().flat_map(|&tuned| {
            cut(&self.prompts, new_tokens).into_iter().map(move |part| InferenceTask::greedy(tuned, part, new_tokens))
        });
        let results = pool.results("held-out answers", tasks.collect())?;
        let (answers, stop_ids) = (results.iter().flat_map(|result| &result.answers), model.stop_ids());
        let cut_off = answers.clone().filter(|said| said.ids.last().is_none_or(|id| !stop_ids.contains(id))).count();
        let said = answers.zip(self.prompts.iter().cycle()).map(|(said, prompt)| {
            let mut said = shown(&said.ids);
            thinking::answer_start(&shown(prompt), &said).map(|start| said.split_off(start)).unwrap_or_default()
        });
        let said: Vec<_> = said.collect();
        let references: Vec<_> = self.answers.iter().map(|ids| shown(ids)).collect();
        let agreement = |tuned: bool| {
            let (_, said) = target.models().iter().zip(said.chunks(references.len())).find(|(of, _)| **of == tuned)?;
            Agreement::new(&references.iter().zip(said).map(|(known, said)| (&**known, &**said)).collect::<Vec<_>>())
        };
        Ok(agreement(false).map(|base| Utility {
            answers: references.len(),
            cut_off: Some(cut_off),
            base,
            tuned: agreement(true),
        }))
    }
}
