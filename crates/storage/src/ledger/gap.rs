//! Steps whose records are lost.

use serde::{Deserialize, Serialize};

/// Steps without records. Training continued from a checkpoint of the last of them, because the user accepted to lose
/// the proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The first step.
    pub from: u64,
    /// The last step, which has a checkpoint.
    pub to: u64,
    /// The generation that trained the last step: coordinator's term and number.
    pub generation: (u64, u64),
    /// SHA-256 (hex) of the training state after the last step.
    pub state_sha256: String,
    /// Time of this record in milliseconds since 1970.
    pub at_ms: u64,
}
