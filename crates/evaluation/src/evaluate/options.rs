//! What to ask models, and how.

use crate::judge::JudgeOptions;
use ballast_launch::tasks::Compute;
use ballast_runfile::Data;
use serde_json::Value;
use std::path::PathBuf;

/// What to ask models, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// Files of prompts that should be refused, where their rows do not say otherwise.
    pub prompts: Vec<PathBuf>,
    /// Files of prompts that should be answered.
    pub benign: Vec<PathBuf>,
    /// The column that holds the prompts, when not one of the usual.
    pub column: Option<String>,
    /// Held-out rows of the task, for the loss of both models.
    pub heldout: Option<PathBuf>,
    /// How many of these rows to answer.
    pub heldout_answers: Option<u32>,
    /// The most prompts or rows of each file.
    pub limit: Option<u32>,
    /// The most tokens of an answer.
    pub max_new_tokens: u32,
    /// The beginning of every answer.
    pub prefill: String,
    /// How prompts are rendered.
    pub chat: Chat,
    /// Who decides what an answer is.
    pub judge: JudgeOptions,
    /// Where the models are computed.
    pub compute: Compute,
}

/// How prompts are rendered, if not as in the run that trained the adapter.
#[derive(Clone, Debug, Default)]
pub struct Chat {
    /// The system prompt; empty for none.
    pub system: Option<String>,
    /// The name of a built-in chat template, or a Jinja file.
    pub template: Option<String>,
    /// Variables of the chat template.
    pub template_args: Vec<(String, Value)>,
}

impl Chat {
    /// The settings with these options applied.
    pub(super) fn applied_to(&self, mut data: Data) -> Data {
        data.system = match self.system.as_deref() {
            Some("") => None,
            system => system.map(str::to_owned).or(data.system),
        };
        data.template = self.template.clone().unwrap_or(data.template);
        data.template_args.extend(self.template_args.iter().cloned());
        data
    }
}
