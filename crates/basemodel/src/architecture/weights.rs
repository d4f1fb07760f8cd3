//! The one list of a decoder's weights. Loading, checks, adapters, checkpoints and costs all derive from it.
//!
//! A *path* is the name of a module in transformers, such as `model.layers.0.self_attn.q_proj`. Files may name the
//! module's tensors differently.

use super::{Architecture, BlockKind, NormSpec};

/// Path of the decoder in a model for text alone.
pub const ROOT: &str = "model";
/// Path of the decoder in a multimodal model.
pub const NESTED_ROOT: &str = "model.language_model";
/// Path of the output head.
pub const HEAD: &str = "lm_head";

/// The names of the linear layers of all kinds of blocks, in the order of a layer.
pub const LINEAR_NAMES: [&str; 7] = ["q_proj", "k_proj", "v_proj", "o_proj", "gate_proj", "up_proj", "down_proj"];

/// A linear layer of a block. Each can have an adapter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinearSpec {
    /// Its path, such as `model.layers.0.self_attn.q_proj`.
    pub path: String,
    /// The end of its path, such as `q_proj`.
    pub name: &'static str,
    /// The decoder's layer that it belongs to.
    pub layer: usize,
    /// Its position in [`Architecture::linears`]. It seeds initialization and dropout, so it must never change.
    pub number: usize,
    /// `[out, in]`.
    pub shape: [usize; 2],
    /// Whether it has a bias.
    pub bias: bool,
}

/// A module that has weights.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Linear { name: &'static str, shape: [usize; 2], bias: bool },
    Norm(NormSpec),
}

impl Architecture {
    /// Path of the decoder: [`ROOT`] or [`NESTED_ROOT`].
    #[must_use]
    pub fn root(&self) -> &'static str {
        if self.family.nesting.is_some() { NESTED_ROOT } else { ROOT }
    }

    /// Path of the embedding table.
    #[must_use]
    pub fn embedding_path(&self) -> String {
        format!("{}.embed_tokens", self.root())
    }

    /// Path of a layer.
    #[must_use]
    pub fn layer_path(&self, layer: usize) -> String {
        format!("{}.layers.{layer}", self.root())
    }

    /// The linear layers of all blocks, in the order in which they are computed. The head is not among them.
    #[must_use]
    pub fn linears(&self) -> Vec<LinearSpec> {
        let mut linears = Vec::new();
        for (layer, path, part) in self.parts() {
            if let Part::Linear { name, shape, bias } = part {
                linears.push(LinearSpec { path, name, layer, number: linears.len(), shape, bias });
            }
        }
        linears
    }

    /// Those of [`LINEAR_NAMES`] that it has.
    #[must_use]
    pub fn linear_names(&self) -> Vec<&'static str> {
        let linears = self.linears();
        LINEAR_NAMES.into_iter().filter(|name| linears.iter().any(|linear| linear.name == *name)).collect()
    }

    /// For each layer, the number of channels that its last linear layer reads: the width of its MLP.
    #[must_use]
    pub fn inner_widths(&self) -> Vec<usize> {
        let linears = self.linears();
        linears.chunk_by(|one, next| one.layer == next.layer).flat_map(<[_]>::last).map(|last| last.shape[1]).collect()
    }

    /// All norms.
    pub(super) fn norms(&self) -> impl Iterator<Item = NormSpec> {
        let in_layers = self.parts().into_iter().filter_map(|(.., part)| match part {
            Part::Norm(norm) => Some(norm),
            Part::Linear { .. } => None,
        });
        in_layers.chain([self.final_norm])
    }

    /// Name and shape of every tensor that the decoder needs.
    pub(crate) fn required_tensors(&self) -> Vec<(String, Vec<usize>)> {
        let table = vec![self.vocab_size, self.hidden_size];
        let mut tensors = vec![
            (format!("{}.weight", self.embedding_path()), table.clone()),
            (format!("{}.{}.weight", self.root(), self.final_norm.module), vec![self.hidden_size]),
        ];
        tensors.extend((!self.tied_embeddings).then(|| (format!("{HEAD}.weight"), table)));
        for (_, path, part) in self.parts() {
            match part {
                Part::Norm(norm) => tensors.push((format!("{path}.weight"), vec![norm.channels])),
                Part::Linear { shape, bias, .. } => {
                    tensors.push((format!("{path}.weight"), shape.to_vec()));
                    tensors.extend(bias.then(|| (format!("{path}.bias"), vec![shape[0]])));
                }
            }
        }
        tensors
    }

    /// The modules of all layers that have weights, each with its layer and its path.
    fn parts(&self) -> Vec<(usize, String, Part)> {
        let mut all = Vec::new();
        for (number, layer) in self.layers.iter().enumerate() {
            let of_layer = self.layer_path(number);
            let below = |parent: &str, part: Part| {
                let (Part::Linear { name, .. } | Part::Norm(NormSpec { module: name, .. })) = part;
                (number, format!("{parent}.{name}"), part)
            };
            for block in &layer.blocks {
                let parts = match &block.kind {
                    BlockKind::Attention(attention) => attention.parts(self.hidden_size),
                    BlockKind::Mlp(mlp) => mlp.parts(self.hidden_size),
                };
                all.extend(block.norm_before.map(|norm| below(&of_layer, Part::Norm(norm))));
                all.extend(parts.into_iter().map(|part| below(&format!("{of_layer}.{}", block.module), part)));
                all.extend(block.norm_after.map(|norm| below(&of_layer, Part::Norm(norm))));
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linear_layers_are_numbered_seven_to_a_layer() {
        let linears = Architecture::tiny().linears();
        assert_eq!(linears.iter().map(|linear| linear.name).collect::<Vec<_>>(), LINEAR_NAMES.repeat(2));
        let key = &linears[8];
        assert_eq!((&*key.path, key.layer, key.number), ("model.layers.1.self_attn.k_proj", 1, 8));
        assert_eq!((key.shape, linears[13].shape), ([16, 24], [24, 40]));
        assert_eq!(Architecture::tiny().inner_widths(), [40, 40]);
    }
}
