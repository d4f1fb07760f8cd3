//! Rotary position embedding.

use super::{FrozenWeights, Result};

/// Rotary position embedding.
pub trait RotaryOps: FrozenWeights {
    /// Rotary position embedding (Su et al., 2104.09864) in place, on `heads` heads of `x: [T, heads * head_dim]`,
    /// pairing element `i` with `i + head_dim / 2` (the half-split layout of safetensors checkpoints).
    /// [`Direction::Backward`] rotates back, which is the gradient.
    fn rotary(
        &self,
        x: &mut Self::Activations,
        heads: usize,
        tables: &Self::Rotary,
        packing: &Self::Packing,
        direction: Direction,
    ) -> Result<()>;
}

/// Direction of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Rotates by the angle.
    Forward,
    /// Rotates by minus the angle.
    Backward,
}
