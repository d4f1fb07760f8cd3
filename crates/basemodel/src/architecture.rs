//! The architecture of a decoder. One description covers all supported families; they differ in its fields.

mod check;
pub(crate) mod config;
mod fields;
pub(crate) mod gguf;
mod tiny;

/// A decoder of the LLaMA family, as described by `config.json` or GGUF metadata.
#[derive(Clone, Debug, PartialEq)]
pub struct Architecture {
    /// Model family: `model_type` of the configuration, such as `llama` or `mistral`.
    pub family: String,
    /// Size of the residual stream.
    pub hidden_size: usize,
    /// Width of the gated MLP.
    pub intermediate_size: usize,
    /// Number of decoder layers.
    pub layers: usize,
    /// Number of query heads.
    pub heads: usize,
    /// Number of key/value heads.
    pub kv_heads: usize,
    /// Number of channels per head.
    pub head_dim: usize,
    /// Number of rows in the embedding table.
    pub vocab_size: usize,
    /// Maximum length of a sequence.
    pub max_positions: usize,
    /// Epsilon of every RMSNorm.
    pub norm_epsilon: f32,
    /// Whether norm weights are stored as an offset from one (Gemma).
    pub norm_unit_offset: bool,
    /// Whether the norms come after attention and MLP instead of before them (OLMo 2).
    pub output_norms: bool,
    /// Norms of queries and keys, applied before the rotation.
    pub qk_norm: Option<QkNorm>,
    /// Base of the rotary frequencies.
    pub rope_theta: f64,
    /// Scaling of the rotary frequencies.
    pub rope_scaling: RotaryScaling,
    /// Size of the sliding attention window in tokens (Mistral).
    pub sliding_window: Option<usize>,
    /// Activation of the MLP gate.
    pub activation: Activation,
    /// Factor for embeddings (Gemma: the square root of `hidden_size`).
    pub embedding_scale: f32,
    /// Whether query, key and value have biases (Qwen 2).
    pub qkv_bias: bool,
    /// Whether the attention output has a bias.
    pub output_bias: bool,
    /// Whether the MLP has biases.
    pub mlp_bias: bool,
    /// Whether the embedding table is also the output head.
    pub tied_embeddings: bool,
}

impl Architecture {
    /// The same architecture for sequences of at most `tokens` tokens, so that tables by position, such as rotary
    /// angles, are not longer than needed.
    #[must_use]
    pub fn for_sequences_of(&self, tokens: usize) -> Self {
        Self { max_positions: self.max_positions.min(tokens), ..self.clone() }
    }
}

/// What the norms of queries and keys normalize.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QkNorm {
    /// Each head separately (Qwen 3).
    Head,
    /// All heads of a token together (OLMo 2).
    Projection,
}

/// Activation function of a gated MLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activation {
    /// `silu`.
    Silu,
    /// `gelu_pytorch_tanh`.
    GeluTanh,
}

/// Scaling of rotary frequencies for long contexts.
#[derive(Clone, Debug, PartialEq)]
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

/// The linear layers of a decoder layer, in the order that numbers the adapters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Projection {
    /// Query.
    Q,
    /// Key.
    K,
    /// Value.
    V,
    /// Attention output.
    O,
    /// MLP gate.
    Gate,
    /// MLP up.
    Up,
    /// MLP down.
    Down,
}

impl Projection {
    /// All projections.
    pub const ALL: [Self; 7] = [Self::Q, Self::K, Self::V, Self::O, Self::Gate, Self::Up, Self::Down];

    /// Their module names in checkpoints and run files.
    pub const NAMES: [&str; 7] = ["q_proj", "k_proj", "v_proj", "o_proj", "gate_proj", "up_proj", "down_proj"];

    /// Its module name.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// The module that contains it: `self_attn` or `mlp`.
    #[must_use]
    pub fn block(self) -> &'static str {
        match self {
            Self::Q | Self::K | Self::V | Self::O => "self_attn",
            Self::Gate | Self::Up | Self::Down => "mlp",
        }
    }

    /// The projection with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|p| p.name() == name)
    }
}

impl Architecture {
    /// `(out, in)` of a projection's weight.
    #[must_use]
    pub fn projection_shape(&self, projection: Projection) -> (usize, usize) {
        let (hidden, heads, kv) = (self.hidden_size, self.heads * self.head_dim, self.kv_heads * self.head_dim);
        match projection {
            Projection::Q => (heads, hidden),
            Projection::K | Projection::V => (kv, hidden),
            Projection::O => (hidden, heads),
            Projection::Gate | Projection::Up => (self.intermediate_size, hidden),
            Projection::Down => (hidden, self.intermediate_size),
        }
    }

    /// Names of the norms before attention and before the MLP, if the family has them.
    #[must_use]
    pub fn input_norms(&self) -> Option<[&'static str; 2]> {
        (!self.output_norms).then_some(["input_layernorm", "post_attention_layernorm"])
    }

    /// The norm after a projection, if the family has one: its name and its number of channels.
    #[must_use]
    pub fn output_norm(&self, projection: Projection) -> Option<(&'static str, usize)> {
        let width = self.projection_shape(projection).0;
        let of_qk = self.qk_norm.map(|norm| match norm {
            QkNorm::Head => self.head_dim,
            QkNorm::Projection => width,
        });
        match projection {
            Projection::Q => Some(("self_attn.q_norm", of_qk?)),
            Projection::K => Some(("self_attn.k_norm", of_qk?)),
            Projection::O if self.output_norms => Some(("post_attention_layernorm", width)),
            Projection::Down if self.output_norms => Some(("post_feedforward_layernorm", width)),
            _ => None,
        }
    }
}
