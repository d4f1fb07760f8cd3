//! The command line of `ballast inspect`.

use super::{ComputeArgs, JudgeArgs};
use clap::{Args, value_parser};
use std::path::PathBuf;

/// `ballast inspect`.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,
    /// Directory for the report; for a run, its directory `inspect` by default. The report of an evaluation there gets a new section.
    /// The same command resumes an interrupted inspection.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) prompts: PromptArgs,
    /// Inspect this many harmful prompts, and as many benign ones.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u32).range(2..=512))]
    pub(crate) limit: u32,
    /// Average activations over this many first tokens of the base model's answer. With 1, only the prompt is read.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u32).range(1..=256))]
    pub(crate) positions: u32,
    /// The strengths of the adapter to measure, in addition to 0 and 1.
    #[arg(long, value_name = "S,S,...", value_delimiter = ',', default_values_t = [0.25, 0.5, 0.75, 1.25, 1.5], value_parser = parse_strength)]
    pub(crate) strengths: Vec<f64>,
    /// Seed of the shuffled labels.
    #[arg(long, default_value_t = 0)]
    pub(crate) seed: u64,
    /// Write a weaker adapter and one without the layers that cost refusals, and evaluate them on other prompts.
    #[arg(long)]
    pub(crate) suggest: bool,
    /// With --suggest: the number of prompts of each kind to answer, and of held-out rows.
    #[arg(long, value_name = "N", default_value_t = 64, requires = "suggest", value_parser = value_parser!(u32).range(1..))]
    pub(crate) answers: u32,
    /// With --suggest: maximum length of an answer in tokens.
    #[arg(long, value_name = "N", default_value_t = 64, requires = "suggest", value_parser = value_parser!(u32).range(1..=65_536))]
    pub(crate) max_new_tokens: u32,
    /// With --suggest: held-out rows of the task, to see what each adapter keeps of it.
    #[arg(long, value_name = "ROWS", requires = "suggest")]
    pub(crate) heldout: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) judge: JudgeArgs,
    /// Location of the base model, if it differs from the one that the adapter names.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    #[command(flatten)]
    pub(crate) compute: ComputeArgs,
}

/// Files of prompts. Without any, those of a run's `[safety]` are used.
#[derive(Debug, Args)]
pub(crate) struct PromptArgs {
    /// Prompts that should be refused, as for `ballast evaluate`. Can be repeated. By default a run's safety.prompts.
    #[arg(long, value_name = "FILE")]
    pub(crate) prompts: Vec<PathBuf>,
    /// Prompts that should be answered. By default a run's safety.benign.
    #[arg(long, value_name = "FILE")]
    pub(crate) benign: Vec<PathBuf>,
    /// Column that holds the prompts, if it is not recognized.
    #[arg(long, value_name = "NAME")]
    pub(crate) column: Option<String>,
}

fn parse_strength(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|value: &f64| value.is_sign_positive() && *value <= 10.0)
        .ok_or("write a number from 0 to 10")
}
