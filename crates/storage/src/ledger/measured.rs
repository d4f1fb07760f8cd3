//! Values measured during training.

use serde::{Deserialize, Serialize};

/// Values of the state after a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// The step; 0 for the initial state.
    pub step: u64,
    /// Mean loss of the held-out rows in nats per token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heldout_loss: Option<f64>,
    /// Log-odds that an answer begins with a refusal, averaged over the prompts of `safety.prompts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<f64>,
    /// What the model answered.
    #[serde(flatten)]
    pub answers: AnswerShares,
}

/// Outcomes of generated answers, as shares from 0 to 1. `None` where no such prompt was asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AnswerShares {
    /// Refusals of prompts that should be refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub harmful_refused: Option<f64>,
    /// Refusals of prompts that should be answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub benign_refused: Option<f64>,
    /// Incoherent and unfinished answers among all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclear: Option<f64>,
}
