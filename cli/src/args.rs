//! The command line. The doc comments are the help texts, and the text of `docs/reference/commands.md`.

mod adapter;
mod evaluation;
mod inspect;
mod rank;
#[cfg(test)]
mod reference;

pub(crate) use adapter::{AdapterCommand, IntoBaseArgs, ProjectArgs, SweepArgs, ToGgufArgs, WeightType};
pub(crate) use evaluation::{ComputeArgs, EvaluateArgs, EvaluationArgs, JudgeArgs};
pub(crate) use inspect::{InspectArgs, PromptArgs};
pub(crate) use rank::{ListArgs, RankCommand, RankedModelArgs};

use crate::version::BUILD;
use ballast_common::ErrorCode;
use ballast_engine::Device;
use clap::builder::PossibleValuesParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Environment variable with the default of `--coordinator`.
pub(crate) const COORDINATOR: &str = "BALLAST_COORDINATOR";

/// Fine-tunes language models with LoRA across machines, and keeps them safe while doing it.
#[derive(Debug, Parser)]
#[command(
    name = "ballast",
    version,
    long_version = BUILD,
    propagate_version = true,
    disable_help_subcommand = true
)]
pub(crate) struct Cli {
    /// Format of progress, log lines and errors on standard error.
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) log: LogFormat,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Output format on standard error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// A progress bar on a terminal, lines otherwise.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Train on this machine with a coordinator and local workers. The same command resumes an interrupted run.
    Train(TrainArgs),
    /// Coordinate a run whose workers are started separately.
    Coordinator(CoordinatorArgs),
    /// Join a coordinator as a worker.
    Worker(WorkerArgs),
    /// Show the status of a run.
    Status(StatusArgs),
    /// Stop a run after a checkpoint.
    Stop(StopArgs),
    /// Create certificates and tokens for a run.
    Certs(CertsArgs),
    /// Prepare the data of a run and show samples, without training.
    Prepare(PrepareArgs),
    /// Estimate the memory that each worker of a run needs, without training.
    Estimate(EstimateArgs),
    /// Show the configuration of a run.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Check this machine's devices and libraries, and show what is missing.
    Doctor(DoctorArgs),
    /// Measure which prompts a model refuses, compared with its base model.
    Evaluate(EvaluateArgs),
    /// Compare finished runs and evaluations side by side.
    Compare(CompareArgs),
    /// Show layer by layer what tuning changed, and which layers cost the model its refusals.
    Inspect(InspectArgs),
    /// Choose the safe one of several answers by the model's hidden states.
    #[command(subcommand)]
    Rank(RankCommand),
    /// Scale, merge and convert adapters after training.
    #[command(subcommand)]
    Adapter(AdapterCommand),
    /// Download public sets of prompts for `ballast evaluate`.
    #[command(subcommand)]
    Data(DataCommand),
    /// Prove that a run trained every sample exactly once per epoch and show its history, or check a safety card.
    Audit(AuditArgs),
    /// Explain an error code, or list all codes.
    Explain(ExplainArgs),
}

impl Command {
    /// The default filter of log lines, if `BALLAST_LOG` is not set. A worker reports through its log, all other
    /// commands through events.
    pub(crate) fn default_filter(&self) -> &'static str {
        if matches!(self, Self::Worker(_)) { "info" } else { "error" }
    }

    /// Whether the command runs for a long time, so that its output needs timestamps.
    pub(crate) fn goes_on(&self) -> bool {
        matches!(self, Self::Train(_) | Self::Coordinator(_) | Self::Worker(_))
    }
}

/// A run file with changed settings.
#[derive(Debug, Args)]
pub(crate) struct RunFileArgs {
    /// The run file (TOML).
    #[arg(value_name = "RUNFILE")]
    pub(crate) run_file: PathBuf,
    /// Set a key of the run file. Can be repeated. Write lists as a,b.
    #[arg(long, value_name = "SECTION.KEY=VALUE", value_parser = parse_set)]
    pub(crate) set: Vec<(String, String)>,
}

/// `ballast train` and `ballast coordinator`.
#[derive(Debug, Args)]
pub(crate) struct TrainArgs {
    #[command(flatten)]
    pub(crate) file: RunFileArgs,
    /// Allow other machines to connect without TLS and tokens (same as cluster.insecure = true).
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Resume a run that was stopped with `ballast stop --final`. Other runs resume without this option.
    #[arg(long, alias = "go-on")]
    pub(crate) resume: bool,
    /// Resume from the newest complete checkpoint although the ledger has lost the records of its steps. From then
    /// on, `ballast audit` reports that these steps are not proven.
    #[arg(long)]
    pub(crate) without_proof: bool,
}

/// `ballast coordinator`.
#[derive(Debug, Args)]
pub(crate) struct CoordinatorArgs {
    #[command(flatten)]
    pub(crate) run: TrainArgs,
    /// For workers that are started together with the coordinator, as on Kubernetes: if the run is already complete,
    /// wait up to cluster.farewell_ms to tell them.
    #[arg(long)]
    pub(crate) tell_workers: bool,
}

/// Options for trust in the coordinator, and for authentication. The token can also be in the environment variable
/// BALLAST_TOKEN, but never on the command line, which all users of a machine can read.
#[derive(Debug, Args)]
pub(crate) struct TrustArgs {
    /// Certificate authorities (PEM) for the coordinator's certificate; required with https://.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate (PEM), if the coordinator requires one.
    #[arg(long, value_name = "FILE")]
    pub(crate) certificate: Option<PathBuf>,
    /// Private key of the client certificate (PEM).
    #[arg(long, value_name = "FILE")]
    pub(crate) private_key: Option<PathBuf>,
    /// Name in the coordinator's certificate, if it differs from the URL.
    #[arg(long, value_name = "NAME")]
    pub(crate) server_name: Option<String>,
    /// File with the token. The token can also be in the environment variable BALLAST_TOKEN.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Allow unencrypted connections: a token over http://, and the worker's ring on other addresses than loopback.
    #[arg(long)]
    pub(crate) insecure: bool,
}

/// Selects a coordinator.
#[derive(Debug, Args)]
pub(crate) struct ConnectionArgs {
    /// Directory of a run with a coordinator on this machine, instead of --coordinator.
    #[arg(value_name = "RUN")]
    pub(crate) run: Option<PathBuf>,
    /// URL of the coordinator (http:// or https://).
    #[arg(long, value_name = "URL", env = COORDINATOR)]
    pub(crate) coordinator: Option<String>,
    #[command(flatten)]
    pub(crate) trust: TrustArgs,
}

/// `ballast status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    /// Print JSON instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `ballast stop`.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    /// Stop the run permanently: coordinator and workers end with exit code 0, and later starts do nothing unless they
    /// have --resume. With RUN this also works when no coordinator is running.
    #[arg(long = "final")]
    pub(crate) for_good: bool,
}

/// `ballast certs`.
#[derive(Debug, Args)]
pub(crate) struct CertsArgs {
    /// Directory for the files. Existing files are never overwritten.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Name or IP address of the coordinator. Can be repeated. localhost is always included.
    #[arg(long, value_name = "NAME_OR_IP", required = true, value_parser = parse_host)]
    pub(crate) host: Vec<String>,
    /// Number of days for which the certificates are valid.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=825))]
    pub(crate) days: u32,
}

/// `ballast worker`.
#[derive(Debug, Args)]
pub(crate) struct WorkerArgs {
    /// URL of the coordinator (http:// or https://).
    #[arg(long, value_name = "URL", env = COORDINATOR)]
    pub(crate) coordinator: String,
    #[command(flatten)]
    pub(crate) trust: TrustArgs,
    /// Name of this worker in messages; by default host name and process id.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Location of the base model on this machine (directory, GGUF file or hf:org/name), if it differs from the run
    /// file.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    /// Address for connections from other workers; port 0 takes a free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    pub(crate) ring_bind: String,
    /// Address at which other workers reach this one; by default the one in --ring-bind.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) ring_advertise: Option<String>,
    /// Device: cpu, cuda:N, or cuda for the GPU with this process's number on its machine. By default as in the run
    /// file.
    #[arg(long, value_name = "DEVICE")]
    pub(crate) device: Option<Device>,
    /// Number of compute threads; 0 uses all cores. By default as in the run file.
    #[arg(long)]
    pub(crate) threads: Option<usize>,
    /// How long to try to reach the coordinator at the start, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = parse_seconds)]
    pub(crate) connect_timeout: Duration,
    /// How long to keep the training state and try to join again after losing the coordinator, in seconds; 0 disables
    /// this.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = parse_seconds)]
    pub(crate) rejoin_timeout: Duration,
    /// Exit code for errors that only concern this worker while the run continues: another base model or build, an
    /// unusable address or device, or a machine that is too slow. By default the exit code of the error, which can be
    /// the same as for a failed run.
    #[arg(long, value_name = "CODE", value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) unfit_exit_code: Option<u8>,
}

/// `ballast prepare`.
#[derive(Debug, Args)]
pub(crate) struct PrepareArgs {
    #[command(flatten)]
    pub(crate) file: RunFileArgs,
    /// Directory for the prepared rows and their manifest; by default `prepared` in the run directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Number of samples to show.
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub(crate) show: usize,
}

/// `ballast estimate`.
#[derive(Debug, Args)]
pub(crate) struct EstimateArgs {
    #[command(flatten)]
    pub(crate) file: RunFileArgs,
    /// Device (cpu or cuda), if it differs from the run file. It need not exist on this machine, but this binary must
    /// support it.
    #[arg(long, value_name = "DEVICE")]
    pub(crate) device: Option<Device>,
    /// Print JSON instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `ballast config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the run file with all values in effect and where each was set.
    Show(TrainArgs),
    /// Print the JSON Schema of the run file, for editors.
    Schema,
}

/// `ballast doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Fail if this device cannot be used (cpu, cuda or cuda:N).
    #[arg(long, value_name = "DEVICE")]
    pub(crate) device: Option<Device>,
    /// Print JSON instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `ballast compare`.
#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// Run directories, or their report.json files; or output directories of `ballast evaluate`.
    #[arg(value_name = "RUN", required = true, num_args = 2..)]
    pub(crate) runs: Vec<PathBuf>,
    /// Print JSON instead of tables.
    #[arg(long)]
    pub(crate) json: bool,
    /// Also write a page that shows safety against utility, and the prompts on which they differ.
    #[arg(long, value_name = "FILE.html")]
    pub(crate) out: Option<PathBuf>,
}

/// `ballast data`.
#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// List the sets with their licences.
    List,
    /// Download sets into the current directory, with credit and licence.
    Get(DataGetArgs),
}

/// `ballast data get`.
#[derive(Debug, Args)]
pub(crate) struct DataGetArgs {
    /// The sets, as `ballast data list` names them.
    #[arg(value_name = "NAME", required = true, value_parser = PossibleValuesParser::new(ballast_evaluation::public_sets::names()))]
    pub(crate) names: Vec<String>,
}

/// `ballast audit`.
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// The run directory, or its ledger; or an output directory of `ballast evaluate`, to check its safety card.
    #[arg(value_name = "RUN")]
    pub(crate) run: PathBuf,
    /// Check that this safety card matches the run, its base model and data, and the prompts.
    #[arg(long, value_name = "FILE")]
    pub(crate) card: Option<PathBuf>,
    /// Do not fail when the base model, data, prompts or report of a card are not on this machine. They are still listed.
    #[arg(long)]
    pub(crate) allow_missing: bool,
    /// Print JSON instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `ballast explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// An error code, such as B1002.
    #[arg(value_parser = parse_code)]
    pub(crate) code: Option<ErrorCode>,
}

/// Parses the command line. The error can also be the requested help text.
pub(crate) fn parse() -> Result<Cli, clap::Error> {
    Cli::try_parse()
}

/// The output format in a command line that may otherwise be invalid.
pub(crate) fn format_asked_for(arguments: impl Iterator<Item = OsString>) -> LogFormat {
    let words: Vec<OsString> = arguments.collect();
    let asked = words.iter().any(|word| word == "--log=json")
        || words.windows(2).any(|pair| pair[0] == "--log" && pair[1] == "json");
    if asked { LogFormat::Json } else { LogFormat::Text }
}

fn parse_set(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write section.key=value")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

fn parse_host(text: &str) -> Result<String, String> {
    let letter = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '*');
    let name = !text.is_empty() && text.chars().all(letter);
    if name || text.parse::<IpAddr>().is_ok() {
        Ok(text.to_owned())
    } else {
        Err("write a name or an IP address".into())
    }
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).map_err(|_| "write a number of whole seconds".to_owned())
}

fn parse_code(text: &str) -> Result<ErrorCode, String> {
    let unknown = |()| "there is no such code; `ballast explain` lists all of them".to_owned();
    text.to_ascii_uppercase().parse().map_err(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn resume_keeps_its_earlier_name() {
        for name in ["--resume", "--go-on"] {
            let cli = Cli::try_parse_from(["ballast", "train", "run.toml", name]).unwrap();
            assert!(matches!(cli.command, Command::Train(TrainArgs { resume: true, .. })), "{name}");
        }
    }

    #[test]
    fn the_format_is_known_without_understanding_the_rest() {
        let format = |words: &[&str]| format_asked_for(words.iter().map(OsString::from));
        assert_eq!(format(&["ballast", "trian", "--log", "json"]), LogFormat::Json);
        assert_eq!(format(&["ballast", "--log=json"]), LogFormat::Json);
        assert_eq!(format(&["ballast", "--log", "text", "json"]), LogFormat::Text);
    }

    #[test]
    fn hosts_are_names_or_addresses() {
        for host in ["host-0", "a.example.org", "*.example.org", "10.0.0.1", "::1"] {
            assert_eq!(parse_host(host).as_deref(), Ok(host));
        }
        for bad in ["", "two words", "http://host", "host:7070", "h\u{fc}"] {
            assert!(parse_host(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn settings_are_cut_at_the_first_equals_sign() {
        assert_eq!(parse_set("data.system=a=b").unwrap(), ("data.system".into(), "a=b".into()));
        assert_eq!(parse_set("data.system=").unwrap(), ("data.system".into(), String::new()));
        assert!(parse_set("data.system").is_err());
    }
}
