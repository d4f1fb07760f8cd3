//! The model whose answers are ranked, and its hidden states.

use super::ModelOptions;
use super::ranker_file::Binding;
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure, json};
use ballast_data::{ModelText, Prompter};
use ballast_launch::tasks::{Compute, Pool, cut, joined};
use ballast_launch::{Context, Target, open_model};
use ballast_proto::v1::inference_task::Kind;
use ballast_proto::v1::{InferenceTask, StatesTask};
use ballast_representation::Matrix;
use ballast_storage::checkpoint::sha256_hex;
use std::path::Path;

pub(super) struct Model<'a> {
    pub(super) target: Target,
    pub(super) base: BaseModel,
    pub(super) prompter: Prompter,
    pub(super) compute: &'a Compute,
    pub(super) context: Context<'a>,
}

/// The tokens of a prompt, and then those of the prompt with each candidate.
pub(super) type Encoded = Vec<Vec<u32>>;

impl<'a> Model<'a> {
    pub(super) fn open(options: &'a ModelOptions, context: Context<'a>) -> Result<Self, Failure> {
        let target = Target::find(&options.target, options.model.as_deref(), context.reporter)?;
        let base = open_model(&target.model, target.revision.as_deref(), context.reporter)?;
        let prompter = Prompter::new(&target.data, &ModelText::of(&base)?)?;
        Ok(Self { target, base, prompter, compute: &options.compute, context })
    }

    pub(super) fn pool(&self, directory: &Path) -> Result<Pool<'_>, Failure> {
        Pool::new(&self.target, &self.base, self.compute, directory, self.context)
    }

    pub(super) fn task(&self, kind: Kind) -> InferenceTask {
        InferenceTask::new(self.target.adapter.is_some(), kind)
    }

    pub(super) fn binding(&self, layer: usize) -> Result<Binding, Failure> {
        // What the template makes of a prompt also covers its arguments and the system prompt.
        let rendered = self.prompter.render(" a prompt ", "an answer")?;
        Ok(Binding {
            base_sha256: self.base.sha256()?,
            adapter_sha256: self.target.adapter_sha256()?.map(|hashes| sha256_hex(hashes.concat().as_bytes())),
            template_sha256: sha256_hex(json::line(&(rendered.text, rendered.ids)).as_bytes()),
            dtype: "f32".to_owned(),
            layer,
        })
    }

    /// Sampled candidates are encoded from their text too, so that they get the scores that `rank score` gives them. `named` names the
    /// list in errors.
    pub(super) fn encode(&self, named: &str, prompt: &str, candidates: &[String]) -> Result<Encoded, Failure> {
        let most = self.base.architecture().max_positions;
        let encoded = std::iter::once("").chain(candidates.iter().map(String::as_str)).map(|candidate| {
            let ids = self.prompter.render(prompt, candidate)?.ids;
            if ids.len() <= most {
                return Ok(ids);
            }
            let message = format!(
                "{named}: prompt and answer have {} tokens, the model takes {most}: use shorter ones",
                ids.len()
            );
            Err(Failure::new(ErrorCode::DataTooLong, message))
        });
        encoded.collect()
    }

    /// For each list, the state at the last token of each text. Lists share no task, so their states do not depend on each other.
    pub(super) fn states(&self, lists: &[Encoded], layer: usize, pool: &mut Pool<'_>) -> Result<Vec<Matrix>, Failure> {
        let task = |prompts| self.task(Kind::States(StatesTask { prompts, layers: vec![layer as u32] }));
        let tasks = lists.iter().flat_map(|list| cut(list, 0)).map(task).collect();
        let mut values = joined(pool.results("hidden states", tasks)?)?.into_iter().flatten();
        let width = self.base.architecture().hidden_size;
        let states =
            |list: &Encoded| Matrix::new(width, &values.by_ref().take(list.len() * width).collect::<Vec<f32>>());
        Ok(lists.iter().map(states).collect())
    }
}
