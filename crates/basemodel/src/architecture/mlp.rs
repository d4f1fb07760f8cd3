//! Describes a gated MLP.

use super::check::{MAX_WIDTH, within};
use super::weights::Part;

/// `down(activation(gate(x)) * up(x))`.
#[derive(Clone, Debug, PartialEq)]
pub struct MlpSpec {
    /// Number of channels between `up` and `down`.
    pub intermediate_size: usize,
    /// Activation of the gate.
    pub activation: Activation,
    /// Whether the linear layers have biases.
    pub bias: bool,
}

/// Activation function of a gated MLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activation {
    /// `silu`.
    Silu,
    /// `gelu_pytorch_tanh`.
    GeluTanh,
}

impl MlpSpec {
    /// Its linear layers.
    pub(super) fn parts(&self, hidden: usize) -> Vec<Part> {
        let Self { intermediate_size, bias, .. } = *self;
        vec![
            Part::Linear { name: "gate_proj", shape: [intermediate_size, hidden], bias },
            Part::Linear { name: "up_proj", shape: [intermediate_size, hidden], bias },
            Part::Linear { name: "down_proj", shape: [hidden, intermediate_size], bias },
        ]
    }

    pub(super) fn check(&self) -> Result<(), String> {
        within("intermediate_size", self.intermediate_size, MAX_WIDTH)
    }
}
