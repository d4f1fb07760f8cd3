//! Gated activations, forward and backward.

use super::{Buffers, Result};

/// Gated activations, forward and backward.
pub trait GatedOps: Buffers {
    /// `out = act(gate) * up`, elementwise (Shazeer, 2002.05202).
    fn gated(
        &self,
        gate: &Self::Activations,
        up: &Self::Activations,
        activation: GatedActivation,
        out: &mut Self::Activations,
    ) -> Result<()>;

    /// Gradients of [`GatedOps::gated`].
    fn gated_backward(
        &self,
        d_out: &Self::Activations,
        gate: &Self::Activations,
        up: &Self::Activations,
        activation: GatedActivation,
        d_gate: &mut Self::Activations,
        d_up: &mut Self::Activations,
    ) -> Result<()>;
}

/// Activation of a gated MLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatedActivation {
    /// `x * sigmoid(x)`.
    Silu,
    /// GELU, tanh approximation.
    GeluTanh,
}
