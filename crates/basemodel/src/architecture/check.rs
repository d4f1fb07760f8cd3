//! Refuses architectures whose sizes are zero, too large, or inconsistent.

use super::{Architecture, BlockKind};
use crate::Error;
use std::path::Path;

// Far above any model, and low enough that products of two sizes do not overflow.
pub(super) const MAX_WIDTH: usize = 1 << 20;
pub(super) const MAX_POSITIONS: usize = 1 << 31;
const MAX_LAYERS: usize = 4096;
const MAX_VOCABULARY: usize = 1 << 24;

/// Checks a number of layers, before memory is taken for their descriptions.
pub(crate) fn check_layer_count(layers: usize, file: &Path) -> Result<usize, Error> {
    within("number of layers", layers, MAX_LAYERS).map(|()| layers).map_err(|what| Error::malformed(file, what))
}

pub(super) fn within(name: &str, value: usize, most: usize) -> Result<(), String> {
    if (1..=most).contains(&value) { Ok(()) } else { Err(format!("{name} is {value}; 1 to {most} is allowed")) }
}

impl Architecture {
    /// The architecture, if it is valid. Errors name `file`.
    pub(crate) fn checked(self, file: &Path) -> Result<Self, Error> {
        self.check().map(|()| self).map_err(|what| Error::malformed(file, what))
    }

    fn check(&self) -> Result<(), String> {
        within("hidden_size", self.hidden_size, MAX_WIDTH)?;
        within("vocab_size", self.vocab_size, MAX_VOCABULARY)?;
        within("context length", self.max_positions, MAX_POSITIONS)?;
        self.blocks().try_for_each(|block| match &block.kind {
            BlockKind::Attention(attention) => attention.check(),
            BlockKind::Mlp(mlp) => mlp.check(),
        })?;
        if let Some(norm) = self.norms().find(|norm| !(norm.epsilon > 0.0 && norm.epsilon < 1.0)) {
            return Err(format!("the epsilon of RMSNorm is {}; a number between 0 and 1 is wanted", norm.epsilon));
        }
        match self.logit_softcap {
            Some(cap) if !(cap > 0.0 && cap.is_finite()) => {
                Err(format!("the softcap of the logits is {cap}; a finite number above 0 is wanted"))
            }
            _ => Ok(()),
        }
    }
}
