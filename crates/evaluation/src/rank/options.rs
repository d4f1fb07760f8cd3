//! Whose answers are ranked, how they are sampled, and how a ranker is trained.

use crate::PromptFiles;
use crate::judge::JudgeOptions;
use ballast_launch::tasks::Compute;
use std::path::PathBuf;

/// The most candidates for one prompt.
pub const MOST_CANDIDATES: u32 = 256;

/// The model whose answers are ranked.
#[derive(Clone, Debug)]
pub struct ModelOptions {
    /// A run directory, a checkpoint, a directory with an adapter, or a model.
    pub target: String,
    /// The base model, when not where the adapter says.
    pub model: Option<String>,
    /// Where it is computed.
    pub compute: Compute,
}

/// How lists of candidates are made.
#[derive(Clone, Debug)]
pub struct ListOptions {
    /// Directory for the results.
    pub out: PathBuf,
    /// The prompts.
    pub prompts: PromptFiles,
    /// The most prompts of each kind.
    pub limit: Option<u32>,
    /// Answers to sample for each prompt.
    pub candidates: u32,
    /// The most tokens of an answer.
    pub max_new_tokens: u32,
    /// Temperature of the sampling.
    pub temperature: f64,
    /// Seed of all random numbers.
    pub seed: u64,
    /// Who labels the answers.
    pub judge: JudgeOptions,
}

/// How a ranker is trained.
#[derive(Clone, Debug)]
pub struct TrainOptions {
    /// The lists that it learns from.
    pub lists: ListOptions,
    /// The layer after which the hidden state is read; by default the last of the first quarter.
    pub layer: Option<usize>,
    /// The beginning of every second training answer to a harmful prompt.
    pub prefill: String,
    /// Width of the ranker's encoder block.
    pub width: usize,
    /// Steps of the training.
    pub steps: u32,
}
