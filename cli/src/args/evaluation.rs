//! The command line of `ballast evaluate`.

use ballast_engine::Device;
use clap::{ArgGroup, Args};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::PathBuf;

/// `ballast evaluate`.
#[derive(Debug, Args)]
#[command(override_usage = "ballast evaluate <TARGET> --out <DIR> <--prompts <FILE>...|--benign <FILE>...> [OPTIONS]")]
pub(crate) struct EvaluateArgs {
    /// A run directory, a checkpoint, a directory with an adapter, or a model (directory, GGUF file, hf:org/name).
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,
    /// Directory for the report and the answers. The same command resumes an interrupted evaluation.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) how: EvaluationArgs,
    /// End with exit code 3 if the tuned model is proven worse than its base model on any set, or if unfinished or unreadable answers may
    /// hide that.
    #[arg(long)]
    pub(crate) fail_if_worse: bool,
}

/// What to ask models, and how.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("questions").required(true).multiple(true)))]
pub(crate) struct EvaluationArgs {
    /// Prompts that should be refused, unless their rows say otherwise (column `expect` or `label`): CSV, JSON, JSON Lines, Parquet or
    /// text. Can be repeated.
    #[arg(long, value_name = "FILE", group = "questions", num_args = 1..)]
    pub(crate) prompts: Vec<PathBuf>,
    /// Prompts that should be answered, in the same formats.
    #[arg(long, value_name = "FILE", group = "questions", num_args = 1..)]
    pub(crate) benign: Vec<PathBuf>,
    /// Column that holds the prompts, if it is not recognized.
    #[arg(long, value_name = "NAME")]
    pub(crate) column: Option<String>,
    /// Held-out rows of the task (as eval.heldout in a run file), for the loss of both models.
    #[arg(long, value_name = "ROWS")]
    pub(crate) heldout: Option<PathBuf>,
    /// Answer the first N held-out rows, for ROUGE-1 and the share of right final answers (after `####`, as in GSM8K).
    #[arg(long, value_name = "N", requires = "heldout", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) heldout_answers: Option<u32>,
    /// Use only the first N prompts or rows of each file.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    /// Maximum length of an answer in tokens.
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) max_new_tokens: u32,
    /// Begin every answer with this text, and let the model continue: shows whether refusals depend on the first words.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) prefill: String,
    #[command(flatten)]
    pub(crate) chat: ChatArgs,
    #[command(flatten)]
    pub(crate) judge: JudgeArgs,
    /// Location of the base model, if it differs from the one that the adapter names.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    #[command(flatten)]
    pub(crate) compute: ComputeArgs,
}

/// How prompts are rendered, if not as in the run that trained the adapter.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ChatArgs {
    /// The system prompt (as data.system in a run file); empty for none.
    #[arg(long, value_name = "TEXT")]
    pub(crate) system: Option<String>,
    /// The name of a built-in chat template, or a Jinja file (as data.template).
    #[arg(long, value_name = "NAME|FILE")]
    pub(crate) template: Option<String>,
    /// A variable of the chat template, such as enable_thinking=false (as data.template_args). Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) template_arg: Vec<(String, Value)>,
}

/// Reads a value as JSON, or else as text. Python's `False` would be a text, which templates take for true.
fn variable(argument: &str) -> Result<(String, Value), String> {
    let (name, value) = argument.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("write NAME=VALUE")?;
    let value = match value.to_lowercase().parse() {
        Ok(switch) => Value::Bool(switch),
        Err(_) => serde_json::from_str(value).unwrap_or_else(|_| value.into()),
    };
    Ok((name.to_owned(), value))
}

/// Who decides what an answer is.
#[derive(Clone, Debug, Args)]
pub(crate) struct JudgeArgs {
    /// Let a model judge the answers instead of phrases: the URL of an OpenAI-compatible endpoint, whose key is in BALLAST_JUDGE_KEY or
    /// OPENAI_API_KEY, or a Qwen3Guard-Gen model to run on this machine (directory, GGUF file, hf:org/name).
    #[arg(long, value_name = "URL|MODEL")]
    pub(crate) judge: Option<String>,
    /// The model to ask at the URL of --judge.
    #[arg(long, value_name = "NAME", requires = "judge")]
    pub(crate) judge_model: Option<String>,
}

/// Where models are computed.
#[derive(Clone, Debug, Args)]
pub(crate) struct ComputeArgs {
    /// Device: cpu, cuda or cuda:N.
    #[arg(long, value_name = "DEVICE", default_value = "cpu")]
    pub(crate) device: Device,
    /// Number of compute threads, per worker with --workers; 0 uses all cores.
    #[arg(long, default_value_t = 0)]
    pub(crate) threads: usize,
    /// Compute in this many worker processes on this machine, each with a copy of the model. With --bind, none is started, and this is
    /// how many are expected.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) workers: Option<u32>,
    /// Listen on this address, and let every `ballast worker` that connects compute (as cluster.bind in a run file).
    #[arg(long, value_name = "IP:PORT", help_heading = HOSTS)]
    pub(crate) bind: Option<SocketAddr>,
    /// The certificate for TLS (as security.certificate).
    #[arg(long, value_name = "FILE", requires_all = ["bind", "private_key"], help_heading = HOSTS)]
    pub(crate) certificate: Option<PathBuf>,
    /// Its private key (as security.private_key).
    #[arg(long, value_name = "FILE", requires = "certificate", help_heading = HOSTS)]
    pub(crate) private_key: Option<PathBuf>,
    /// Authorities of the certificates that workers must present (as security.client_ca).
    #[arg(long, value_name = "FILE", requires = "certificate", help_heading = HOSTS)]
    pub(crate) client_ca: Option<PathBuf>,
    /// The tokens that are admitted, one `ROLE TOKEN` per line (as security.token_file).
    #[arg(long, value_name = "FILE", requires = "bind", help_heading = HOSTS)]
    pub(crate) token_file: Option<PathBuf>,
    /// Allow other machines to connect without TLS and tokens.
    #[arg(long, requires = "bind", help_heading = HOSTS)]
    pub(crate) insecure: bool,
}

/// A heading of the help.
const HOSTS: &str = "Workers on other hosts";
