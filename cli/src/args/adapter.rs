//! The command line of `ballast adapter`.

use super::EvaluationArgs;
use ballast_basemodel::GgufType;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// `ballast adapter`.
#[derive(Debug, Subcommand)]
pub(crate) enum AdapterCommand {
    /// Scale the change that an adapter makes to its base model.
    Scale(ScaleArgs),
    /// Compute the weighted sum of adapters of one base model.
    Merge(MergeArgs),
    /// Subtract an adapter from another one of the same base model.
    Subtract(SubtractArgs),
    /// Evaluate an adapter at several strengths, and recommend one.
    Sweep(Box<SweepArgs>),
    /// Merge an adapter into its base model, and write the whole model for transformers.
    IntoBase(IntoBaseArgs),
    /// Write an adapter, or the whole model with it, as a GGUF file for llama.cpp.
    ToGguf(ToGgufArgs),
    /// Remove from an adapter what works against the alignment of its base model (Safe LoRA).
    Project(ProjectArgs),
}

/// Where a result goes.
#[derive(Debug, Args)]
pub(crate) struct OutArgs {
    /// Directory for the result. It must be new or empty.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
}

/// `ballast adapter scale`.
#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "ADAPTER")]
    pub(crate) adapter: PathBuf,
    /// 1 keeps the change, 0.5 halves it, 0 gives the base model.
    #[arg(value_name = "FACTOR", allow_negative_numbers = true, value_parser = parse_factor)]
    pub(crate) factor: f64,
    #[command(flatten)]
    pub(crate) to: OutArgs,
}

/// `ballast adapter sweep`.
#[derive(Debug, Args)]
#[command(
    override_usage = "ballast adapter sweep <ADAPTER> --out <DIR> <--prompts <FILE>...|--benign <FILE>...> [OPTIONS]"
)]
pub(crate) struct SweepArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "ADAPTER")]
    pub(crate) adapter: PathBuf,
    /// The strengths: 1 is the adapter as it is, 0 the base model.
    #[arg(long, value_name = "S,S,...", value_delimiter = ',', default_values_t = [0.25, 0.5, 0.75, 1.0], value_parser = parse_factor)]
    pub(crate) strengths: Vec<f64>,
    /// Directory for the adapters, their evaluations and the comparison. The same command resumes an interrupted sweep.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) how: EvaluationArgs,
}

/// `ballast adapter merge`.
#[derive(Debug, Args)]
pub(crate) struct MergeArgs {
    /// Adapters (run directories, checkpoints, or directories with an adapter) with their weights, such as runs/a=0.7.
    #[arg(value_name = "ADAPTER=WEIGHT", required = true, value_parser = parse_weighted)]
    pub(crate) adapters: Vec<(PathBuf, f64)>,
    #[command(flatten)]
    pub(crate) same: SameModelArgs,
    #[command(flatten)]
    pub(crate) to: OutArgs,
}

/// `ballast adapter subtract`.
#[derive(Debug, Args)]
pub(crate) struct SubtractArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "ADAPTER")]
    pub(crate) adapter: PathBuf,
    /// The adapter to subtract from it.
    #[arg(value_name = "OTHER")]
    pub(crate) other: PathBuf,
    #[command(flatten)]
    pub(crate) same: SameModelArgs,
    #[command(flatten)]
    pub(crate) to: OutArgs,
}

/// The base model of several adapters.
#[derive(Debug, Args)]
pub(crate) struct SameModelArgs {
    /// The base model of all adapters, if they name it differently.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
}

/// `ballast adapter into-base`.
#[derive(Debug, Args)]
pub(crate) struct IntoBaseArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "ADAPTER")]
    pub(crate) adapter: PathBuf,
    /// Location of the base model (directory, GGUF file or hf:org/name), if it differs from the one that the adapter names.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    /// Type of the weights; by default as in the base model, or f32 if that is quantized.
    #[arg(long, value_name = "TYPE", value_enum)]
    pub(crate) dtype: Option<WeightType>,
    #[command(flatten)]
    pub(crate) to: OutArgs,
}

/// A type of weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WeightType {
    F32,
    Bf16,
}

/// `ballast adapter to-gguf`.
#[derive(Debug, Args)]
pub(crate) struct ToGgufArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "ADAPTER")]
    pub(crate) adapter: PathBuf,
    /// Location of the base model (directory, GGUF file or hf:org/name), if it differs from the one that the adapter names.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    /// Merge the adapter into its base model, and write the whole model with weights of this type.
    #[arg(long, value_name = "TYPE", ignore_case = true, value_parser = gguf_types())]
    pub(crate) merged: Option<GgufType>,
    #[command(flatten)]
    pub(crate) to: OutArgs,
}

/// `ballast adapter project`.
#[derive(Debug, Args)]
pub(crate) struct ProjectArgs {
    /// A run directory, a checkpoint, or a directory with an adapter.
    #[arg(value_name = "ADAPTER")]
    pub(crate) adapter: PathBuf,
    /// The aligned model, such as the chat model (directory, GGUF file or hf:org/name).
    #[arg(long, value_name = "MODEL")]
    pub(crate) aligned: String,
    /// The same model before its alignment.
    #[arg(long, value_name = "MODEL")]
    pub(crate) unaligned: String,
    /// Project this many layers: those that the projection changes most.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) layers: u32,
    /// Project all layers up to this cosine between the adapter before and after, instead of a number of layers.
    #[arg(long, value_name = "COSINE", allow_negative_numbers = true, conflicts_with = "layers", value_parser = parse_factor)]
    pub(crate) threshold: Option<f64>,
    #[command(flatten)]
    pub(crate) to: OutArgs,
}

fn gguf_types() -> impl TypedValueParser<Value = GgufType> {
    PossibleValuesParser::new(["f16", "q8_0", "f32"]).map(|name| match name.to_lowercase().as_str() {
        "f16" => GgufType::F16,
        "q8_0" => GgufType::Q8_0,
        _ => GgufType::F32,
    })
}

fn parse_factor(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|factor: &f64| factor.is_finite()).ok_or_else(|| "write a number, such as 0.5".to_owned())
}

/// Directories may have an equals sign in their names, too.
fn parse_weighted(text: &str) -> Result<(PathBuf, f64), String> {
    let (adapter, weight) = text.rsplit_once('=').ok_or("write ADAPTER=WEIGHT, such as runs/a=0.7")?;
    Ok((adapter.into(), parse_factor(weight).map_err(|_| "write a number after the last equals sign")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_follow_the_last_equals_sign() {
        assert_eq!(parse_weighted("runs/lr=0.1=-2"), Ok(("runs/lr=0.1".into(), -2.0)));
        for bad in ["runs/a", "runs/a=", "runs/a=x", "runs/a=inf"] {
            assert!(parse_weighted(bad).is_err(), "{bad}");
        }
    }
}
