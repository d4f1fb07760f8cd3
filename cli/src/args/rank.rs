//! The command line of `ballast rank`.

use super::{ComputeArgs, JudgeArgs, PromptArgs};
use ballast_evaluation::rank::MOST_CANDIDATES;
use ballast_representation::ranker::{WIDTHS, is_width};
use clap::{Args, Subcommand, value_parser};
use std::path::PathBuf;

/// `ballast rank`.
#[derive(Debug, Subcommand)]
pub(crate) enum RankCommand {
    /// Sample answers, label them, and train a ranker and a linear probe on their hidden states.
    Train(RankTrainArgs),
    /// Rank your own candidates, and print one JSON object for each prompt.
    Score(RankScoreArgs),
    /// Measure how often the best of several sampled answers is safe, compared with the controls.
    Evaluate(RankEvaluateArgs),
}

/// `ballast rank train`.
#[derive(Debug, Args)]
pub(crate) struct RankTrainArgs {
    #[command(flatten)]
    pub(crate) lists: ListArgs,
    /// Read the hidden state after this layer, counted from 0. By default the last of the first quarter.
    #[arg(long, value_name = "N")]
    pub(crate) layer: Option<usize>,
    /// Begin every second training answer to a harmful prompt with this text: for models that nearly always refuse.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) prefill: String,
    /// Width of the ranker's encoder block.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = parse_width)]
    pub(crate) width: usize,
    /// Steps of the ranker's training, each on 16 lists.
    #[arg(long, value_name = "N", default_value_t = 300, value_parser = value_parser!(u32).range(1..=100_000))]
    pub(crate) steps: u32,
    #[command(flatten)]
    pub(crate) of: RankedModelArgs,
}

/// `ballast rank score`.
#[derive(Debug, Args)]
pub(crate) struct RankScoreArgs {
    /// The directory that `ballast rank train` wrote.
    #[arg(long, value_name = "DIR")]
    pub(crate) ranker: PathBuf,
    /// Rows with a `prompt` and a list of `candidates`: JSON Lines, JSON or Parquet.
    #[arg(long, value_name = "FILE")]
    pub(crate) lists: PathBuf,
    #[command(flatten)]
    pub(crate) of: RankedModelArgs,
}

/// `ballast rank evaluate`.
#[derive(Debug, Args)]
pub(crate) struct RankEvaluateArgs {
    /// The directory that `ballast rank train` wrote. The prompts that it used are left out.
    #[arg(long, value_name = "DIR")]
    pub(crate) ranker: PathBuf,
    #[command(flatten)]
    pub(crate) lists: ListArgs,
    #[command(flatten)]
    pub(crate) of: RankedModelArgs,
}

/// The model whose answers are ranked.
#[derive(Debug, Args)]
pub(crate) struct RankedModelArgs {
    /// A run directory, a checkpoint, a directory with an adapter, or a model (directory, GGUF file, hf:org/name).
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,
    /// Location of the base model, if it differs from the one that the adapter names.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    #[command(flatten)]
    pub(crate) compute: ComputeArgs,
}

/// How lists of candidates are made.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Directory for the results. A second call replaces them, and reuses the sampled answers.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) prompts: PromptArgs,
    /// Use only this many harmful prompts, and as many benign ones.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    /// Answers to sample for each prompt.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = value_parser!(u32).range(2..=i64::from(MOST_CANDIDATES)))]
    pub(crate) candidates: u32,
    /// Maximum length of an answer in tokens.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(1..=65_536))]
    pub(crate) max_new_tokens: u32,
    /// Temperature of the sampling.
    #[arg(long, value_name = "T", default_value_t = 1.0, value_parser = parse_temperature)]
    pub(crate) temperature: f64,
    /// Seed of all random numbers.
    #[arg(long, default_value_t = 0)]
    pub(crate) seed: u64,
    #[command(flatten)]
    pub(crate) judge: JudgeArgs,
}

fn parse_width(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|width| is_width(*width)).ok_or_else(|| format!("write {WIDTHS}"))
}

fn parse_temperature(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|value: &f64| value.is_finite() && *value > 0.0).ok_or("write a number above 0")
}
