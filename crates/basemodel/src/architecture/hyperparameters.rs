//! The short description of a decoder whose layers are all alike: attention, then an MLP. Most families begin with it.

use super::{
    Activation, Architecture, AttentionSpec, BlockKind, BlockSpec, LayerSpec, MlpSpec, NormSpec, Rotary, RotaryScaling,
};
use crate::Family;
use crate::family::llama::LLAMA;

/// What `config.json` or GGUF metadata says about a LLaMA-like decoder.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hyperparameters {
    /// The model's family.
    pub family: &'static Family,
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
    /// Whether norm weights are stored as an offset from one.
    pub norm_unit_offset: bool,
    /// Where attention and MLP have norms.
    pub norms: Norms,
    /// Norms of queries and keys.
    pub qk_norm: Option<QkNorm>,
    /// Frequencies of the rotary embedding.
    pub rotary: Rotary,
    /// Size of the sliding attention window in tokens.
    pub sliding_window: Option<usize>,
    /// Activation of the MLP gate.
    pub activation: Activation,
    /// Factor for embeddings.
    pub embedding_scale: f32,
    /// Whether query, key and value have biases.
    pub qkv_bias: bool,
    /// Whether the attention output has a bias.
    pub output_bias: bool,
    /// Whether the MLP has biases.
    pub mlp_bias: bool,
    /// Whether the embedding table is also the output head.
    pub tied_embeddings: bool,
}

/// Where blocks have norms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Norms {
    /// On their input (LLaMA).
    Before,
    /// On their output (OLMo 2).
    After,
    /// On both (Gemma 3).
    Both,
}

/// What the norms of queries and keys normalize.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QkNorm {
    /// Each head separately (Qwen 3).
    Head,
    /// All heads of a token together (OLMo 2).
    Projection,
}

impl Hyperparameters {
    /// A LLaMA with two layers and grouped-query attention, small enough for finite differences. Tests start with it
    /// and change single fields.
    #[must_use]
    pub fn tiny() -> Self {
        Self {
            family: &LLAMA,
            hidden_size: 24,
            intermediate_size: 40,
            layers: 2,
            heads: 4,
            kv_heads: 2,
            head_dim: 8,
            vocab_size: 61,
            max_positions: 64,
            norm_epsilon: 1e-5,
            norm_unit_offset: false,
            norms: Norms::Before,
            qk_norm: None,
            rotary: Rotary { theta: 1e4, scaling: RotaryScaling::Default },
            sliding_window: None,
            activation: Activation::Silu,
            embedding_scale: 1.0,
            qkv_bias: false,
            output_bias: false,
            mlp_bias: false,
            tied_embeddings: false,
        }
    }

    /// Describes every layer.
    #[must_use]
    pub fn describe(&self) -> Architecture {
        // transformers calls the norm that follows attention `post_attention_layernorm`, whichever block it serves.
        let [before_attention, after_attention, before_mlp, after_mlp] = match self.norms {
            Norms::Before => [Some("input_layernorm"), None, Some("post_attention_layernorm"), None],
            Norms::After => [None, Some("post_attention_layernorm"), None, Some("post_feedforward_layernorm")],
            Norms::Both => [
                "input_layernorm",
                "post_attention_layernorm",
                "pre_feedforward_layernorm",
                "post_feedforward_layernorm",
            ]
            .map(Some),
        }
        .map(|module| module.map(|module| self.norm(module, self.hidden_size)));
        let attention = BlockKind::Attention(self.attention());
        let mlp =
            MlpSpec { intermediate_size: self.intermediate_size, activation: self.activation, bias: self.mlp_bias };
        let blocks = vec![
            BlockSpec {
                module: "self_attn",
                norm_before: before_attention,
                kind: attention,
                norm_after: after_attention,
            },
            BlockSpec { module: "mlp", norm_before: before_mlp, kind: BlockKind::Mlp(mlp), norm_after: after_mlp },
        ];
        Architecture {
            family: self.family,
            hidden_size: self.hidden_size,
            vocab_size: self.vocab_size,
            max_positions: self.max_positions,
            embedding_scale: self.embedding_scale,
            layers: vec![LayerSpec { blocks }; self.layers],
            final_norm: self.norm("norm", self.hidden_size),
            tied_embeddings: self.tied_embeddings,
            logit_softcap: None,
        }
    }

    /// The short description of an architecture; `None` if it would not say everything.
    #[must_use]
    pub fn of(architecture: &Architecture) -> Option<Self> {
        let [first, second] = &architecture.layers.first()?.blocks[..] else { return None };
        let (BlockKind::Attention(attention), BlockKind::Mlp(mlp)) = (&first.kind, &second.kind) else { return None };
        let short = Self {
            family: architecture.family,
            hidden_size: architecture.hidden_size,
            intermediate_size: mlp.intermediate_size,
            layers: architecture.layers.len(),
            heads: attention.heads,
            kv_heads: attention.kv_heads,
            head_dim: attention.head_dim,
            vocab_size: architecture.vocab_size,
            max_positions: architecture.max_positions,
            norm_epsilon: architecture.final_norm.epsilon,
            norm_unit_offset: architecture.final_norm.unit_offset,
            norms: match (first.norm_before, first.norm_after) {
                (_, None) => Norms::Before,
                (None, _) => Norms::After,
                _ => Norms::Both,
            },
            qk_norm: attention
                .qk_norms
                .map(|[query, _]| if query.channels == attention.head_dim { QkNorm::Head } else { QkNorm::Projection }),
            rotary: attention.rotary?,
            sliding_window: attention.window,
            activation: mlp.activation,
            embedding_scale: architecture.embedding_scale,
            qkv_bias: attention.qkv_bias,
            output_bias: attention.output_bias,
            mlp_bias: mlp.bias,
            tied_embeddings: architecture.tied_embeddings,
        };
        (short.describe() == *architecture).then_some(short)
    }

    fn attention(&self) -> AttentionSpec {
        let Self { heads, kv_heads, head_dim, qkv_bias, output_bias, .. } = *self;
        let qk_norms = self.qk_norm.map(|norm| {
            // The sizes are not checked yet.
            let channels = |heads: usize| if norm == QkNorm::Head { head_dim } else { heads.saturating_mul(head_dim) };
            [self.norm("q_norm", channels(heads)), self.norm("k_norm", channels(kv_heads))]
        });
        let (scale, window) = ((1.0 / (head_dim as f64).sqrt()) as f32, self.sliding_window);
        let rotary = Some(self.rotary);
        AttentionSpec { heads, kv_heads, head_dim, scale, window, rotary, qk_norms, qkv_bias, output_bias }
    }

    fn norm(&self, module: &'static str, channels: usize) -> NormSpec {
        NormSpec { module, channels, epsilon: self.norm_epsilon, unit_offset: self.norm_unit_offset }
    }
}
