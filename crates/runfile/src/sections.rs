//! The run file: one struct per section. The doc comments of the fields are the reference documentation of the keys:
//! `docs/reference/configuration.md` is generated from them and from [`super::keys`].

mod cluster;
mod evaluation;
mod inputs;
mod training;

pub use self::{cluster::*, evaluation::*, inputs::*, training::*};

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A whole run file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RunFile {
    /// Name, directory and seed of the run.
    pub run: Run,
    /// The base model.
    pub model: Model,
    /// The adapter.
    pub lora: Lora,
    /// Training rows and their conversion to tokens.
    pub data: Data,
    /// LookAhead rewriting of training rows (2503.19041).
    pub lookahead: LookAhead,
    /// Batches and the optimizer.
    pub train: Train,
    /// Direct preference optimization, with `train.objective = "dpo"`.
    pub dpo: Dpo,
    /// Moving the model away from unwanted answers.
    pub avoid: Avoid,
    /// Evaluation during the run and at its end.
    pub eval: Eval,
    /// Watching and keeping the model's refusals while it is trained.
    pub safety: Safety,
    /// Workers, addresses, timeouts.
    pub cluster: Cluster,
    /// Certificates and tokens.
    pub security: Security,
    /// When and where the training state is saved.
    pub checkpoint: Checkpoint,
    /// Progress output.
    pub observe: Observe,
}

/// `[run]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Run {
    /// Name of the run: letters, digits, `-`, `_` and `.`. By default the name of the run file without its extension.
    pub name: String,
    /// Directory for all output of the run. By default `runs/<name>` in the working directory.
    pub dir: PathBuf,
    /// Seed of all random choices: sample order, adapter initialization, dropout.
    pub seed: u64,
}

impl Default for Run {
    fn default() -> Self {
        Self { name: String::new(), dir: PathBuf::new(), seed: 42 }
    }
}
