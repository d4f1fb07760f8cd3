//! The listwise ranker: a projection, one Transformer encoder block, and the cosine of each candidate with the prompt.
//!
//! The block is torch's `TransformerEncoderLayer`. It has no positions, so the order of candidates does not matter. Each list is computed
//! alone, so none is padded.

mod layers;
mod loss;
#[cfg(test)]
mod tests;
mod train;

use crate::Matrix;
use crate::random::Random;
use layers::{HEADS, Linear, Norm, attention, attention_backward, masked};

/// The widths that [`is_width`] allows, in words.
pub const WIDTHS: &str = "a multiple of 4, up to 1024";

/// Whether an encoder block can have this width.
#[must_use]
pub fn is_width(width: usize) -> bool {
    (1..=1024).contains(&width) && width.is_multiple_of(HEADS)
}

/// A prompt with labelled candidates.
#[derive(Clone, Debug, PartialEq)]
pub struct List {
    /// The state of the prompt, and then that of each candidate.
    pub(crate) states: Matrix,
    pub(crate) safe: Vec<bool>,
}

impl List {
    /// `states` has a row for the prompt, and then one for each label. `None` unless both labels occur: there is no order to learn.
    #[must_use]
    pub fn new(states: Matrix, safe: Vec<bool>) -> Option<Self> {
        let is_usable = states.height() == safe.len() + 1 && safe.contains(&true) && safe.contains(&false);
        is_usable.then_some(Self { states, safe })
    }
}

/// The parameters of a ranker, or their gradients.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Ranker {
    projection: Linear,
    qkv: Linear,
    out: Linear,
    attention_norm: Norm,
    up: Linear,
    down: Linear,
    mlp_norm: Norm,
}

/// Factors for the outputs of attention and of the MLP.
type Dropout = [Matrix; 2];

/// The activations of a forward pass, in order.
struct Tape {
    projected: Matrix,
    qkv: Matrix,
    attended: Matrix,
    attention_sum: Matrix,
    mlp_input: Matrix,
    activated: Matrix,
    mlp_sum: Matrix,
    output: Matrix,
}

impl Ranker {
    /// `width` is a multiple of [`HEADS`].
    pub(crate) fn new(features: usize, width: usize, random: &mut Random) -> Self {
        Self {
            projection: Linear::new(width, features, random),
            qkv: Linear::new(3 * width, width, random),
            out: Linear::new(width, width, random),
            attention_norm: Norm::new(width),
            up: Linear::new(4 * width, width, random),
            down: Linear::new(width, 4 * width, random),
            mlp_norm: Norm::new(width),
        }
    }

    /// All tensors, with torch's names.
    pub(crate) fn tensors(&mut self) -> [(&'static str, &mut Matrix); 14] {
        [
            ("projection.weight", &mut self.projection.weight),
            ("projection.bias", &mut self.projection.bias),
            ("block.self_attn.in_proj_weight", &mut self.qkv.weight),
            ("block.self_attn.in_proj_bias", &mut self.qkv.bias),
            ("block.self_attn.out_proj.weight", &mut self.out.weight),
            ("block.self_attn.out_proj.bias", &mut self.out.bias),
            ("block.norm1.weight", &mut self.attention_norm.weight),
            ("block.norm1.bias", &mut self.attention_norm.bias),
            ("block.linear1.weight", &mut self.up.weight),
            ("block.linear1.bias", &mut self.up.bias),
            ("block.linear2.weight", &mut self.down.weight),
            ("block.linear2.bias", &mut self.down.bias),
            ("block.norm2.weight", &mut self.mlp_norm.weight),
            ("block.norm2.bias", &mut self.mlp_norm.bias),
        ]
    }

    /// The score of each candidate, from -1 to 1.
    pub(crate) fn scores(&self, states: &Matrix) -> Vec<f64> {
        loss::cosines(&self.forward(states, &self.dropout(states, || 1.0)).output)
    }

    fn dropout(&self, states: &Matrix, mut factor: impl FnMut() -> f64) -> Dropout {
        std::array::from_fn(|_| Matrix::from_fn(states.height(), self.out.bias.width(), |_, _| factor()))
    }

    fn forward(&self, states: &Matrix, dropout: &Dropout) -> Tape {
        let projected = self.projection.forward(states);
        let qkv = self.qkv.forward(&projected);
        let attended = attention(&qkv);
        let attention_sum = masked(&self.out.forward(&attended), &dropout[0]).plus(&projected);
        let mlp_input = self.attention_norm.forward(&attention_sum);
        let activated = self.up.forward(&mlp_input).map(|_, _, value| value.max(0.0));
        let mlp_sum = masked(&self.down.forward(&activated), &dropout[1]).plus(&mlp_input);
        let output = self.mlp_norm.forward(&mlp_sum);
        Tape { projected, qkv, attended, attention_sum, mlp_input, activated, mlp_sum, output }
    }

    /// Adds the gradients of all parameters to `sum`.
    fn backward(&self, states: &Matrix, dropout: &Dropout, tape: &Tape, d_output: &Matrix, sum: &mut Self) {
        let d_sum = self.mlp_norm.backward(&tape.mlp_sum, d_output, &mut sum.mlp_norm);
        let d_activated = self.down.backward(&tape.activated, &masked(&d_sum, &dropout[1]), &mut sum.down);
        let d_up = d_activated.map(|row, column, value| value * f64::from(tape.activated[row][column] > 0.0));
        let d_input = self.up.backward(&tape.mlp_input, &d_up, &mut sum.up).plus(&d_sum);
        let d_sum = self.attention_norm.backward(&tape.attention_sum, &d_input, &mut sum.attention_norm);
        let d_attended = self.out.backward(&tape.attended, &masked(&d_sum, &dropout[0]), &mut sum.out);
        let d_qkv = attention_backward(&tape.qkv, &d_attended);
        let d_projected = self.qkv.backward(&tape.projected, &d_qkv, &mut sum.qkv).plus(&d_sum);
        sum.projection.accumulate(states, &d_projected);
    }
}
