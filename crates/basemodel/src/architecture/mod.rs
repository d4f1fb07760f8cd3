//! The description of a decoder, layer by layer. A [`Family`] makes it, and everything else reads it.

mod attention;
mod check;
mod hyperparameters;
mod mlp;
mod weights;

pub use attention::{AttentionSpec, Rotary, RotaryScaling};
pub use hyperparameters::{Hyperparameters, Norms, QkNorm};
pub use mlp::{Activation, MlpSpec};
pub use weights::{HEAD, LINEAR_NAMES, LinearSpec, NESTED_ROOT, ROOT};

pub(crate) use check::check_layer_count;

use crate::Family;

/// A decoder: an embedding table, layers on a residual stream, a norm and an output head.
#[derive(Clone, Debug, PartialEq)]
pub struct Architecture {
    /// The model's family.
    pub family: &'static Family,
    /// Size of the residual stream.
    pub hidden_size: usize,
    /// Number of rows in the embedding table.
    pub vocab_size: usize,
    /// Maximum length of a sequence.
    pub max_positions: usize,
    /// Factor for embeddings.
    pub embedding_scale: f32,
    /// The layers, from the embeddings up.
    pub layers: Vec<LayerSpec>,
    /// The norm before the head.
    pub final_norm: NormSpec,
    /// Whether the embedding table is also the output head.
    pub tied_embeddings: bool,
    /// With a cap `c`, logits `z` become `c tanh(z / c)`.
    pub logit_softcap: Option<f32>,
}

/// A layer of a decoder.
#[derive(Clone, Debug, PartialEq)]
pub struct LayerSpec {
    /// Its blocks, in the order in which they are computed.
    pub blocks: Vec<BlockSpec>,
}

/// A block with its norms: `x += norm_after(block(norm_before(x)))`.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockSpec {
    /// Its module in the layer, such as `self_attn`.
    pub module: &'static str,
    /// The norm of its input, a module of the layer.
    pub norm_before: Option<NormSpec>,
    /// What it computes.
    pub kind: BlockKind,
    /// The norm of its output, a module of the layer.
    pub norm_after: Option<NormSpec>,
}

/// What a block computes.
#[derive(Clone, Debug, PartialEq)]
pub enum BlockKind {
    /// Causal self-attention.
    Attention(AttentionSpec),
    /// A gated MLP.
    Mlp(MlpSpec),
}

/// An RMSNorm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NormSpec {
    /// Its module, such as `input_layernorm`.
    pub module: &'static str,
    /// Number of channels that are normalized together, and of its weights.
    pub channels: usize,
    /// Added to the mean square.
    pub epsilon: f32,
    /// Whether its weights are stored as an offset from one.
    pub unit_offset: bool,
}

impl Architecture {
    /// A small LLaMA for tests: that of [`Hyperparameters::tiny`].
    #[must_use]
    pub fn tiny() -> Self {
        Hyperparameters::tiny().describe()
    }

    /// The same architecture for sequences of at most `tokens` tokens, so that tables by position, such as rotary
    /// angles, are not longer than needed.
    #[must_use]
    pub fn for_sequences_of(&self, tokens: usize) -> Self {
        Self { max_positions: self.max_positions.min(tokens), ..self.clone() }
    }

    /// The blocks of all layers.
    pub fn blocks(&self) -> impl Iterator<Item = &BlockSpec> {
        self.layers.iter().flat_map(|layer| &layer.blocks)
    }

    /// The attention blocks of all layers.
    pub fn attentions(&self) -> impl Iterator<Item = &AttentionSpec> {
        self.blocks().filter_map(|block| match &block.kind {
            BlockKind::Attention(attention) => Some(attention),
            _ => None,
        })
    }

    /// The same, to make layers differ.
    pub fn attentions_mut(&mut self) -> impl Iterator<Item = &mut AttentionSpec> {
        self.layers.iter_mut().flat_map(|layer| &mut layer.blocks).filter_map(|block| match &mut block.kind {
            BlockKind::Attention(attention) => Some(attention),
            _ => None,
        })
    }
}
