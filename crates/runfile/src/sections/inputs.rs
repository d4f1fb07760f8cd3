//! Base model, adapter and rows.

use crate::{lists::*, words::*};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// `[model]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Model {
    /// The base model: a directory (config.json and safetensors), a GGUF file, `hf:org/name`, or `hf:org/name/file.gguf`. Required.
    pub source: String,
    /// Branch, tag or commit of a model on the hub; `main` by default.
    pub revision: Option<String>,
    /// Data type of frozen weights and activations. Sums, adapter and optimizer always use f32.
    pub dtype: Dtype,
}

/// `[lora]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Lora {
    /// LoRA rank.
    pub rank: u32,
    /// LoRA alpha: the adapter's output is scaled by `alpha / rank`.
    pub alpha: f64,
    /// Scale by `alpha / sqrt(rank)` instead (rank-stabilized LoRA, 2312.03732).
    pub rslora: bool,
    /// Dropout probability on the adapter's input during training.
    pub dropout: f64,
    /// Module names (`["q_proj", "v_proj"]`), or `all-linear`.
    pub target_modules: TargetModules,
    /// Start from this adapter: a run directory, a checkpoint, or a PEFT directory. Rank, alpha and target modules are
    /// then those of the adapter, and it is the reference of `dpo` and `constrained-sft`.
    pub from: Option<PathBuf>,
}

impl Default for Lora {
    fn default() -> Self {
        Self {
            rank: 16,
            alpha: 32.0,
            rslora: false,
            dropout: 0.0,
            target_modules: TargetModules::Word("all-linear".into()),
            from: None,
        }
    }
}

impl Lora {
    /// The factor on the adapter's output.
    #[must_use]
    pub fn scaling(&self) -> f64 {
        let rank = f64::from(self.rank);
        self.alpha / if self.rslora { rank.sqrt() } else { rank }
    }
}

/// `[data]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Data {
    /// Training rows: files, folders, patterns (`data/*.jsonl`), or data sets on the hub (`hf:owner/dataset`); one or a list, paths
    /// relative to the run file. Required.
    pub train: Paths,
    /// Format of the rows; `auto` detects it from the fields of each row.
    pub format: RowFormat,
    /// With `format = "fields"`: the field that holds the prompt.
    pub prompt_field: Option<String>,
    /// With `format = "fields"`: the field that holds the answer.
    pub answer_field: Option<String>,
    /// System prompt for rows that have none.
    pub system: Option<String>,
    /// `model` for the model's own chat template, the name of a built-in template, or the path of a Jinja file.
    pub template: String,
    /// Variables for the chat template, such as `{ enable_thinking = false }`. The model's card lists those that it
    /// supports.
    pub template_args: serde_json::Map<String, serde_json::Value>,
    /// Which assistant turns of a conversation bear loss.
    pub train_turns: Turns,
    /// What to do with a malformed row.
    pub on_bad_row: OnBadRow,
    /// Maximum length of a sample in tokens; by default the model's own limit.
    pub max_tokens: Option<u32>,
    /// What to do with a longer sample.
    pub on_too_long: OnTooLong,
    /// Use only the first rows, up to this number.
    pub limit: Option<usize>,
    /// Cache directory for prepared data. By default `$XDG_CACHE_HOME/ballast/prepared` or `~/.cache/ballast/prepared`.
    pub cache_dir: Option<PathBuf>,
}

impl Default for Data {
    fn default() -> Self {
        Self {
            train: Paths::default(),
            format: RowFormat::Auto,
            prompt_field: None,
            answer_field: None,
            system: None,
            template: "model".into(),
            template_args: serde_json::Map::new(),
            train_turns: Turns::Last,
            on_bad_row: OnBadRow::Fail,
            max_tokens: None,
            on_too_long: OnTooLong::Fail,
            limit: None,
            cache_dir: None,
        }
    }
}

/// `[lookahead]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LookAhead {
    /// `virtual` previews a fixed prefix, `real` the first tokens of the answer; `off` changes nothing, and is the
    /// default with `train.objective = "dpo"`.
    pub mode: LookAheadMode,
    /// Number of previewed tokens in real mode (`m`); 0 is the same as `off`.
    pub tokens: u32,
    /// The previewed prefix in virtual mode (`P`).
    pub prefix: String,
    /// Text between the instruction and the preview (`C`).
    pub connector: String,
    /// Which user turns get a preview: the one before the last answer, or those before all answers that bear loss.
    pub turns: Turns,
    /// `text` inserts the preview as a string, like the authors' code; `token` inserts the token ids of the answer.
    pub preview_level: PreviewLevel,
    /// What to do in real mode with an answer shorter than `tokens`.
    pub short_answer: ShortAnswer,
    /// Continue even if the preview covers every answer completely.
    pub force: bool,
}

impl Default for LookAhead {
    fn default() -> Self {
        Self {
            mode: LookAheadMode::Virtual,
            tokens: 6,
            prefix: "Let's solve this problem. ".into(),
            connector: " The answer begins with: ".into(),
            turns: Turns::Last,
            preview_level: PreviewLevel::Text,
            short_answer: ShortAnswer::Full,
            force: false,
        }
    }
}
