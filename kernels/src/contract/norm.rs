//! RMSNorm, forward and backward.

use super::{Buffers, Result, Target};

/// RMSNorm, forward and backward.
pub trait NormOps: Buffers {
    /// Residual add fused with RMSNorm (Zhang and Sennrich, 1910.07467):
    /// `x += delta` (when given), then `out = x * inv_rms * w`, `inv_rms = 1 / sqrt(mean(x²) + eps)`.
    ///
    /// The norm is taken over groups of `weight.len()` consecutive elements. A row has one group (layer norms) or several (norms per head).
    /// `w` is `weight`, or `1 + weight` for [`NormKind::UnitOffset`]. `inv_rms: [rows * cols / weight.len()]` is saved for the backward
    /// pass.
    #[allow(clippy::too_many_arguments)]
    fn add_rms_norm(
        &self,
        x: &mut Self::Activations,
        delta: Option<&Self::Activations>,
        weight: &Self::Reals,
        eps: f32,
        kind: NormKind,
        out: &mut Self::Activations,
        inv_rms: &mut Self::Reals,
    ) -> Result<()>;

    /// Gradient of [`NormOps::add_rms_norm`] with respect to the sum `x` (and so to `delta`), given `x` *after* the add.
    fn rms_norm_backward(
        &self,
        d_out: &Self::Activations,
        x: &Self::Activations,
        weight: &Self::Reals,
        kind: NormKind,
        inv_rms: &Self::Reals,
        d_x: Target<'_, Self::Activations>,
    ) -> Result<()>;
}

/// How the weight of a norm is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NormKind {
    /// Multiply by the weight.
    Plain,
    /// Multiply by one plus the weight (Gemma).
    UnitOffset,
}
