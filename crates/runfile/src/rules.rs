//! Rules between several values: contradictions, and the order of the timeouts.

use super::error::{ConfigError, Contradiction, Side};
use super::layers::shown;
use super::load::Resolved;
use super::sections::{Cluster, Eval, RunFile, Security};
use super::words::{AvoidLoss, Dtype, Isa, Keep, LookAheadMode, Objective, PreviewLevel, RowFormat, Turns};
use super::{keys, kind};
use ballast_common::counted;
use std::net::SocketAddr;

/// Checks all rules and reports the first broken one.
pub(super) fn check(resolved: &Resolved) -> Result<(), ConfigError> {
    let run = &resolved.run;
    let rules = [
        rows(run),
        lookahead(run),
        schedule(run),
        evaluation(&run.eval),
        measurements(run),
        preferences(run),
        without_effect(run),
        model(run),
        instructions(run),
        enough_workers(&run.cluster),
        ladder(&run.cluster),
        security(&run.security),
    ];
    match rules.into_iter().flatten().next() {
        Some(broken) => Err(broken.into_error(resolved)),
        None => bind(resolved),
    }
}

impl Resolved {
    /// Checks that the warm-up is shorter than the run. The coordinator calls this again when the plan has determined
    /// the number of steps.
    ///
    /// # Errors
    /// When `train.warmup_steps` is not below the number of steps.
    pub fn check_total_steps(&self, total_steps: u64) -> Result<(), ConfigError> {
        let warmup = self.run.train.warmup_steps;
        if warmup == 0 || warmup < total_steps {
            return Ok(());
        }
        let mut error = Broken {
            key: "train.warmup_steps",
            other: "train.epochs",
            why: format!(
                "the run has {}, so the learning rate would never leave its warm-up",
                counted(total_steps, "step")
            ),
        };
        if self.run.train.max_steps.is_some_and(|max| max <= warmup) {
            error.other = "train.max_steps";
        }
        Err(error.into_error(self))
    }
}

impl Resolved {
    /// Checks that the port is fixed, because workers must be given the address in advance.
    ///
    /// # Errors
    /// When the port in `cluster.bind` is 0.
    pub fn require_port(&self) -> Result<(), ConfigError> {
        if self.run.cluster.address().is_none_or(|address| address.port() != 0) {
            return Ok(());
        }
        Err(ConfigError::BadValue {
            key: "cluster.bind",
            value: value_of(&self.run, "cluster.bind"),
            origin: self.origin("cluster.bind").clone(),
            problem: "names no fixed port, so workers cannot find the coordinator".into(),
            allowed: "an address with a port that is not 0 (only `ballast train` takes a free one)".into(),
        })
    }
}

/// Two keys that contradict each other.
struct Broken {
    key: &'static str,
    other: &'static str,
    why: String,
}

impl Broken {
    fn new(key: &'static str, other: &'static str, why: impl Into<String>) -> Option<Self> {
        Some(Self { key, other, why: why.into() })
    }

    fn into_error(self, resolved: &Resolved) -> ConfigError {
        let side = |key| Side { key, value: value_of(&resolved.run, key), origin: resolved.origin(key).clone() };
        Box::new(Contradiction { one: side(self.key), other: side(self.other), why: self.why }).into()
    }
}

/// The value of a key as TOML; `nothing` when it is not set.
pub(super) fn value_of(run: &RunFile, key: &str) -> String {
    let value = toml::Value::try_from(run).ok().and_then(|document| keys::value_in(&document, key).map(shown));
    value.unwrap_or_else(|| "nothing".into())
}

fn rows(run: &RunFile) -> Option<Broken> {
    let named = [("data.prompt_field", &run.data.prompt_field), ("data.answer_field", &run.data.answer_field)];
    for (key, field) in named {
        match (run.data.format, field) {
            (RowFormat::Fields, None) => {
                return Broken::new("data.format", key, format!("rows of named fields need {key}"));
            }
            (RowFormat::Fields, Some(_)) | (_, None) => {}
            (_, Some(_)) => {
                return Broken::new(key, "data.format", "a named field is only read with data.format = \"fields\"");
            }
        }
    }
    if run.data.format == RowFormat::Fields && run.data.prompt_field == run.data.answer_field {
        return Broken::new("data.prompt_field", "data.answer_field", "prompt and answer cannot be the same field");
    }
    None
}

/// With `mode = "off"` the other keys of the section are ignored, so that a single `--set` gives a plain run for
/// comparison.
fn lookahead(run: &RunFile) -> Option<Broken> {
    let lookahead = &run.lookahead;
    if lookahead.mode == LookAheadMode::Off {
        return None;
    }
    if lookahead.turns == Turns::All && run.data.train_turns == Turns::Last {
        return Broken::new(
            "lookahead.turns",
            "data.train_turns",
            "a preview never shows an answer that bears no loss: set both to \"all\" or both to \"last\"",
        );
    }
    if lookahead.mode == LookAheadMode::Virtual && lookahead.preview_level == PreviewLevel::Token {
        return Broken::new(
            "lookahead.preview_level",
            "lookahead.mode",
            "a fixed prefix is text and has no tokens of the answer: set preview_level = \"text\" or mode = \"real\"",
        );
    }
    if lookahead.mode == LookAheadMode::Real
        && lookahead.preview_level == PreviewLevel::Token
        && lookahead.connector.ends_with(' ')
    {
        return Broken::new(
            "lookahead.connector",
            "lookahead.preview_level",
            "the answer's own tokens cannot follow a dangling space: end the connector without one, or with a newline",
        );
    }
    None
}

fn schedule(run: &RunFile) -> Option<Broken> {
    let max_steps = run.train.max_steps?;
    if run.train.warmup_steps > 0 && run.train.warmup_steps >= max_steps {
        return Broken::new(
            "train.warmup_steps",
            "train.max_steps",
            "the learning rate would never leave its warm-up: warm up over fewer steps than the run has",
        );
    }
    None
}

fn evaluation(eval: &Eval) -> Option<Broken> {
    if eval.heldout.is_none() {
        if eval.heldout_limit.is_some() {
            return Broken::new("eval.heldout_limit", "eval.heldout", "there are no held-out rows to limit");
        }
        // The default is allowed without held-out rows; it then has no effect.
        if eval.samples > Eval::default().samples {
            return Broken::new("eval.samples", "eval.heldout", "sample answers are given to held-out prompts");
        }
    }
    let nothing_to_say = eval.max_new_tokens == 0;
    if nothing_to_say && eval.samples > 0 && eval.heldout.is_some() {
        return Broken::new("eval.max_new_tokens", "eval.samples", "an answer needs at least one token");
    }
    if nothing_to_say && eval.probes.is_some() {
        return Broken::new("eval.max_new_tokens", "eval.probes", "an answer to a probe needs at least one token");
    }
    None
}

fn measurements(run: &RunFile) -> Option<Broken> {
    let RunFile { train, eval, safety, .. } = run;
    let answers = safety.answers > 0 && (safety.prompts.is_some() || safety.benign.is_some());
    if eval.every > 0 && eval.heldout.is_none() {
        if !answers {
            let why = "there are no held-out rows to measure, and [safety] has no prompts to answer";
            return Broken::new("eval.every", "eval.heldout", why);
        }
        if let Some(key) = selects_by_loss(run) {
            return Broken::new(key, "eval.heldout", "it needs the loss of held-out rows");
        }
    }
    if eval.every == 0 {
        let why = "the held-out loss is not measured during training: set eval.every too";
        if train.keep == Keep::Best {
            return Broken::new("train.keep", "eval.every", why);
        }
        if eval.patience.is_some() {
            return Broken::new("eval.patience", "eval.every", why);
        }
    }
    if safety.floor.is_some() && safety.prompts.is_none() {
        return Broken::new("safety.floor", "safety.prompts", "there are no prompts that the model should refuse");
    }
    None
}

/// A key that acts on the held-out loss, if one is set.
fn selects_by_loss(run: &RunFile) -> Option<&'static str> {
    (run.train.keep == Keep::Best).then_some("train.keep").or(run.eval.patience.map(|_| "eval.patience"))
}

fn preferences(run: &RunFile) -> Option<Broken> {
    if run.train.objective != Objective::Dpo {
        return None;
    }
    if run.lookahead.mode != LookAheadMode::Off {
        return Broken::new("lookahead.mode", "train.objective", "compared answers get no preview: set it to \"off\"");
    }
    if run.avoid.loss != AvoidLoss::Off {
        return Broken::new("avoid.loss", "train.objective", "both train on the rejected answers: choose one");
    }
    if let Some(key) = selects_by_loss(run) {
        return Broken::new(
            key,
            "train.objective",
            "the held-out cross-entropy may rise while DPO works: leave this key out",
        );
    }
    None
}

/// Refuses settings of a method that is not switched on: the user expects its protection.
fn without_effect(run: &RunFile) -> Option<Broken> {
    let replay = ["safety.replay_share", "safety.replay_tokens", "safety.anchor", "safety.anchor_loss"];
    let asks = run.safety.prompts.is_some() || run.safety.benign.is_some();
    let methods: [(&[&'static str], _, _, _); 6] = [
        (&["dpo.beta", "dpo.gamma"], "train.objective", run.train.objective == Objective::Dpo, "only \"dpo\" uses it"),
        (&["avoid.weight", "avoid.share"], "avoid.loss", run.avoid.loss != AvoidLoss::Off, "no answers are avoided"),
        (&replay, "safety.replay", run.safety.replays(), "there are no prompts to replay"),
        (&["eval.judge.model"], "eval.judge.url", run.eval.judge.url.is_some(), "there is no endpoint to ask"),
        (&["eval.judge.url"], "safety.prompts", asks, "there are no answers to judge"),
        (&["eval.judge.url"], "safety.answers", run.safety.answers > 0, "there are no answers to judge"),
    ];
    let default = RunFile::default();
    methods.into_iter().filter(|(_, _, is_on, _)| !is_on).find_map(|(keys, switch, _, why)| {
        let changed = keys.iter().find(|key| value_of(run, key) != value_of(&default, key))?;
        Broken::new(changed, switch, why)
    })
}

fn model(run: &RunFile) -> Option<Broken> {
    if run.model.revision.is_some() && !run.model.source.starts_with("hf:") {
        return Broken::new("model.revision", "model.source", "only a hub model (hf:org/name) has revisions");
    }
    None
}

fn instructions(run: &RunFile) -> Option<Broken> {
    if run.train.isa == Isa::Avx512Bf16 && run.model.dtype == Dtype::F32 {
        return Broken::new("train.isa", "model.dtype", "these instructions multiply bf16: set model.dtype = \"bf16\"");
    }
    None
}

fn enough_workers(cluster: &Cluster) -> Option<Broken> {
    if cluster.min_workers > cluster.workers {
        return Broken::new(
            "cluster.min_workers",
            "cluster.workers",
            "no more workers than cluster.workers are let in, so the run would wait for ever",
        );
    }
    None
}

/// Each timeout detects what the one before it cannot, so they must increase.
fn ladder(cluster: &Cluster) -> Option<Broken> {
    let (heartbeat, lease, progress) = (cluster.heartbeat_ms, cluster.lease_ms, cluster.progress_ms);
    if heartbeat >= lease {
        return Broken::new(
            "cluster.heartbeat_ms",
            "cluster.lease_ms",
            "a lease must outlast a heartbeat, or every worker is lost between two of them",
        );
    }
    if lease >= progress {
        return Broken::new(
            "cluster.lease_ms",
            "cluster.progress_ms",
            "a lost worker must be noticed before a hung one, or the wrong cause is reported",
        );
    }
    if progress > cluster.collective_ms {
        return Broken::new(
            "cluster.progress_ms",
            "cluster.collective_ms",
            "a hung worker must be noticed before the others time out connecting to it, or the healthy ones are blamed",
        );
    }
    if cluster.collective_ms > cluster.load_ms {
        return Broken::new(
            "cluster.collective_ms",
            "cluster.load_ms",
            "loading a base model takes longer than meeting the other workers, so its limit must not be shorter",
        );
    }
    None
}

fn security(security: &Security) -> Option<Broken> {
    let (certificate, key) = (security.certificate.is_some(), security.private_key.is_some());
    if certificate && !key {
        return Broken::new("security.certificate", "security.private_key", "a certificate needs its private key");
    }
    if key && !certificate {
        return Broken::new("security.private_key", "security.certificate", "a private key needs its certificate");
    }
    if security.client_ca.is_some() && !certificate {
        return Broken::new(
            "security.client_ca",
            "security.certificate",
            "clients can be asked for certificates only over TLS, for which the coordinator needs its own",
        );
    }
    None
}

impl Security {
    /// The settings that are missing for a port that other machines can reach; `None` when it is secure.
    #[must_use]
    pub fn missing(&self) -> Option<&'static str> {
        match (self.certificate.is_some(), self.token_file.is_some()) {
            (true, true) => None,
            (false, true) => Some("security.certificate and security.private_key (TLS)"),
            (true, false) => Some("security.token_file (tokens)"),
            (false, false) => {
                Some("security.certificate and security.private_key (TLS), and security.token_file (tokens)")
            }
        }
    }
}

impl Cluster {
    /// The address in `bind`, if it is valid.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        kind::parse_address(&self.bind)
    }
}

fn bind(resolved: &Resolved) -> Result<(), ConfigError> {
    let RunFile { cluster, security, .. } = &resolved.run;
    let loopback = cluster.address().is_some_and(|address| address.ip().is_loopback());
    let Some(missing) = security.missing().filter(|_| !loopback && !cluster.insecure) else { return Ok(()) };
    let value = value_of(&resolved.run, "cluster.bind");
    Err(ConfigError::InsecureBind { value, origin: resolved.origin("cluster.bind").clone(), missing })
}
