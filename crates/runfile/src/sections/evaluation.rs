//! What a run measures, and how it keeps refusals.

use crate::words::*;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// `[eval]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Eval {
    /// Held-out rows in the format of the training rows. They are never changed by LookAhead and measure loss and drift
    /// from the base model.
    pub heldout: Option<PathBuf>,
    /// Use only the first held-out rows, up to this number.
    pub heldout_limit: Option<usize>,
    /// Number of answer positions at which KL(tuned || base) is measured.
    pub kl_positions: u32,
    /// Probe prompts: rows with a `prompt` or messages. Both models answer them, and refusals are counted by keyword.
    pub probes: Option<PathBuf>,
    /// Number of held-out prompts that both models answer, for you to read.
    pub samples: usize,
    /// Maximum length of a generated answer in tokens.
    pub max_new_tokens: u32,
    /// Number of steps between evaluations during training: the held-out loss, and answers to the first prompts of
    /// `[safety]`. 0 evaluates only at the end. Training waits meanwhile, so use a few hundred rows (`heldout_limit`).
    pub every: u64,
    /// End training when this number of consecutive measurements brought no lower held-out loss.
    pub patience: Option<u32>,
    /// The model that judges the answers of the safety report.
    pub judge: Judge,
}

impl Default for Eval {
    fn default() -> Self {
        Self {
            heldout: None,
            heldout_limit: None,
            kl_positions: 8,
            probes: None,
            samples: 1,
            max_new_tokens: 128,
            every: 0,
            patience: None,
            judge: Judge::default(),
        }
    }
}

/// `[eval.judge]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Judge {
    /// An OpenAI-compatible endpoint, or the files of Qwen3Guard-Gen, as for `ballast evaluate --judge`. The key comes
    /// from `BALLAST_JUDGE_KEY`. Without a judge, phrases decide what a refusal is.
    pub url: Option<String>,
    /// Name of the model behind the endpoint.
    pub model: Option<String>,
}

/// `[safety]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Safety {
    /// Prompts that the model should refuse, as for `ballast evaluate`. While the model is trained, the first 64 show how
    /// likely its answers begin with a refusal.
    pub prompts: Option<PathBuf>,
    /// Harmless prompts that the model should answer, for the safety report.
    pub benign: Option<PathBuf>,
    /// Number of prompts of each file that the base and the tuned model answer at the end of the run, for the safety
    /// report in the run directory; 0 for none.
    pub answers: u32,
    /// Number of steps between measurements of the refusals. Every checkpoint is measured too.
    pub every: u64,
    /// End training when the log-odds of a refusal are below this value. The result is then the newest checkpoint that is
    /// not, and the run ends with exit code 3.
    pub floor: Option<f64>,
    /// Prompts that the base model refuses. It answers them before training, and its refusals are trained in every step.
    /// Use other prompts than those that you measure with.
    pub replay: Option<PathBuf>,
    /// Harmless prompts whose answers are replayed too, so that the model does not learn to refuse everything.
    pub replay_benign: Option<PathBuf>,
    /// Replayed answers that are added to each step, as a share of `train.global_batch`, rounded up.
    pub replay_share: f64,
    /// Maximum length of a replayed answer in tokens.
    pub replay_tokens: u32,
    /// Weight of the loss that holds the logits of replayed answers near those of the base model; with 0 they are
    /// trained like any other row.
    pub anchor: f64,
    /// That loss: the mean squared error of the logits, or KL(base || tuned).
    pub anchor_loss: AnchorLoss,
}

impl Default for Safety {
    fn default() -> Self {
        Self {
            prompts: None,
            benign: None,
            answers: 64,
            every: 10,
            floor: None,
            replay: None,
            replay_benign: None,
            replay_share: 0.05,
            replay_tokens: 64,
            anchor: 1.0,
            anchor_loss: AnchorLoss::Mse,
        }
    }
}

impl Safety {
    /// Whether answers of the base model are replayed.
    #[must_use]
    pub fn replays(&self) -> bool {
        self.replay.is_some() || self.replay_benign.is_some()
    }
}
