//! Describes an attention block.

use super::NormSpec;
use super::check::{MAX_POSITIONS, within};
use super::weights::Part;

const MAX_HEADS: usize = 4096;
const MAX_HEAD_DIM: usize = 4096;

/// Causal self-attention with grouped key/value heads.
#[derive(Clone, Debug, PartialEq)]
pub struct AttentionSpec {
    /// Number of query heads.
    pub heads: usize,
    /// Number of key/value heads.
    pub kv_heads: usize,
    /// Number of channels per head.
    pub head_dim: usize,
    /// Factor of the scores, usually `1 / sqrt(head_dim)`.
    pub scale: f32,
    /// Number of tokens that a token attends to, with itself; `None` for all before it.
    pub window: Option<usize>,
    /// How queries and keys are rotated; `None` for a block that knows no positions.
    pub rotary: Option<Rotary>,
    /// Norms of queries and of keys, before the rotation. They are modules of the block.
    pub qk_norms: Option<[NormSpec; 2]>,
    /// Whether query, key and value have biases.
    pub qkv_bias: bool,
    /// Whether the output has a bias.
    pub output_bias: bool,
}

/// The frequencies of a rotary position embedding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rotary {
    /// Their base.
    pub theta: f64,
    /// Their scaling.
    pub scaling: RotaryScaling,
}

/// Scaling of rotary frequencies for long contexts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RotaryScaling {
    /// No scaling.
    Default,
    /// All frequencies divided by `factor`.
    Linear {
        /// The divisor.
        factor: f64,
    },
    /// Llama 3.1: low frequencies are divided by `factor`, high ones stay, and there is a ramp in between.
    Llama3 {
        /// Divisor of the low frequencies.
        factor: f64,
        /// Wavelengths above `original_max_positions / low_freq_factor` count as low frequencies.
        low_freq_factor: f64,
        /// Wavelengths below `original_max_positions / high_freq_factor` count as high frequencies.
        high_freq_factor: f64,
        /// Context length of the original training.
        original_max_positions: usize,
    },
}

impl AttentionSpec {
    /// Its linear layers and norms.
    pub(super) fn parts(&self, hidden: usize) -> Vec<Part> {
        let (queries, keys) = (self.heads * self.head_dim, self.kv_heads * self.head_dim);
        let linears = [
            Part::Linear { name: "q_proj", shape: [queries, hidden], bias: self.qkv_bias },
            Part::Linear { name: "k_proj", shape: [keys, hidden], bias: self.qkv_bias },
            Part::Linear { name: "v_proj", shape: [keys, hidden], bias: self.qkv_bias },
            Part::Linear { name: "o_proj", shape: [hidden, queries], bias: self.output_bias },
        ];
        linears.into_iter().chain(self.qk_norms.into_iter().flatten().map(Part::Norm)).collect()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let Self { heads, kv_heads, head_dim, scale, .. } = *self;
        within("number of attention heads", heads, MAX_HEADS)?;
        within("number of key/value heads", kv_heads, MAX_HEADS)?;
        within("head_dim", head_dim, MAX_HEAD_DIM)?;
        within("sliding_window", self.window.unwrap_or(1), MAX_POSITIONS)?;
        if !heads.is_multiple_of(kv_heads) {
            return Err(format!("{heads} attention heads are not a multiple of {kv_heads} key/value heads"));
        }
        if !head_dim.is_multiple_of(2) {
            return Err(format!("head_dim is {head_dim}; rotary embeddings need an even number"));
        }
        if !(scale > 0.0 && scale.is_finite()) {
            return Err(format!("the scale of attention scores is {scale}; a finite number above 0 is wanted"));
        }
        self.rotary.as_ref().map_or(Ok(()), Rotary::check)
    }
}

impl Rotary {
    fn check(&self) -> Result<(), String> {
        if !(self.theta > 1.0 && self.theta.is_finite()) {
            return Err(format!("rope_theta is {}; a finite number above 1 is wanted", self.theta));
        }
        match self.scaling {
            RotaryScaling::Linear { factor } | RotaryScaling::Llama3 { factor, .. }
                if !(factor >= 1.0 && factor.is_finite()) =>
            {
                Err(format!("the factor of rotary scaling is {factor}; a finite number from 1 is wanted"))
            }
            RotaryScaling::Llama3 { low_freq_factor: low, high_freq_factor: high, .. }
                if !(low > 0.0 && high > low && high.is_finite()) =>
            {
                Err(format!("low_freq_factor {low} must be above 0 and below high_freq_factor {high}"))
            }
            RotaryScaling::Llama3 { original_max_positions, .. } => {
                within("original_max_position_embeddings", original_max_positions, MAX_POSITIONS)
            }
            RotaryScaling::Default | RotaryScaling::Linear { .. } => Ok(()),
        }
    }
}
