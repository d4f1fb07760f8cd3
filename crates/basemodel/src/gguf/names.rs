//! Converts tensor names between llama.cpp and Hugging Face.

use crate::tensor::interleaved_row;
use crate::{Architecture, BlockKind, HEAD};

/// `(llama.cpp, Hugging Face)` names of the modules of blocks.
const IN_BLOCKS: [(&str, &str); 9] = [
    ("attn_q", "self_attn.q_proj"),
    ("attn_k", "self_attn.k_proj"),
    ("attn_v", "self_attn.v_proj"),
    ("attn_output", "self_attn.o_proj"),
    ("attn_q_norm", "self_attn.q_norm"),
    ("attn_k_norm", "self_attn.k_norm"),
    ("ffn_gate", "mlp.gate_proj"),
    ("ffn_up", "mlp.up_proj"),
    ("ffn_down", "mlp.down_proj"),
];

/// `(llama.cpp, Hugging Face)` names outside of the layers.
fn outside(architecture: &Architecture) -> [(&'static str, String); 3] {
    let final_norm = format!("{}.{}", architecture.root(), architecture.final_norm.module);
    [("token_embd", architecture.embedding_path()), ("output_norm", final_norm), ("output", HEAD.to_owned())]
}

/// `(llama.cpp, Hugging Face)` names in a layer. llama.cpp names a norm by its place, Hugging Face by the family.
fn in_layer(architecture: &Architecture, layer: usize) -> Option<impl Iterator<Item = (&'static str, &'static str)>> {
    let norms = architecture.layers.get(layer)?.blocks.iter().flat_map(|block| {
        let names = match block.kind {
            BlockKind::Attention(_) => ["attn_norm", "post_attention_norm"],
            BlockKind::Mlp(_) => ["ffn_norm", "post_ffw_norm"],
        };
        names.into_iter().zip([block.norm_before, block.norm_after])
    });
    Some(norms.filter_map(|(name, norm)| Some((name, norm?.module))).chain(IN_BLOCKS))
}

/// Splits `3.rest` into the layer and the rest.
fn split_layer(name: &str) -> Option<(usize, &str)> {
    let (layer, part) = name.split_once('.')?;
    Some((layer.parse().ok().filter(|number: &usize| number.to_string() == layer)?, part))
}

/// The layer of a Hugging Face name, and the rest of the name.
fn place<'a>(name: &'a str, architecture: &Architecture) -> Option<(usize, &'a str)> {
    split_layer(name.strip_prefix(architecture.root())?.strip_prefix(".layers.")?)
}

/// The Hugging Face name of a tensor; `None` if it has none (`rope_freqs.weight`).
pub(super) fn hugging_face(name: &str, architecture: &Architecture) -> Option<String> {
    let (module, kind) = name.rsplit_once('.').filter(|(_, kind)| matches!(*kind, "weight" | "bias"))?;
    if let Some((_, theirs)) = outside(architecture).iter().find(|(ours, _)| *ours == module) {
        return Some(format!("{theirs}.{kind}"));
    }
    let (layer, part) = split_layer(module.strip_prefix("blk.")?)?;
    let (_, theirs) = in_layer(architecture, layer)?.find(|(ours, _)| *ours == part)?;
    Some(format!("{}.{theirs}.{kind}", architecture.layer_path(layer)))
}

/// The llama.cpp name of a module of a layer, such as `blk.0.attn_q`; `None` if it has none.
pub(super) fn llama_cpp(module: &str, architecture: &Architecture) -> Option<String> {
    let (layer, part) = place(module, architecture)?;
    let (ours, _) = in_layer(architecture, layer)?.find(|(_, theirs)| *theirs == part)?;
    Some(format!("blk.{layer}.{ours}"))
}

/// The llama.cpp name of a tensor; `None` if it has none.
pub(super) fn llama_cpp_tensor(name: &str, architecture: &Architecture) -> Option<String> {
    let (module, kind) = name.rsplit_once('.')?;
    let ours = match outside(architecture).iter().find(|(_, theirs)| theirs == module) {
        Some((ours, _)) => (*ours).to_owned(),
        None => llama_cpp(module, architecture)?,
    };
    Some(format!("{ours}.{kind}"))
}

/// For each row of a tensor in a GGUF file, its number in Hugging Face's tensor.
pub(super) fn row_order(hugging_face_name: &str, rows: usize, architecture: &Architecture) -> Vec<usize> {
    let mut order: Vec<usize> = (0..rows).collect();
    if let Some(head_dim) = interleaved_head(hugging_face_name, architecture) {
        order.sort_by_key(|&row| interleaved_row(row, head_dim));
    }
    order
}

/// The number of channels per head, if llama.cpp's converter interleaves the rotary halves of this tensor's heads.
pub(super) fn interleaved_head(hugging_face_name: &str, architecture: &Architecture) -> Option<usize> {
    let (layer, part) = place(hugging_face_name, architecture).filter(|_| architecture.family.gguf.interleaved)?;
    let is_rotated = part.contains(".q_proj.") || part.contains(".k_proj.");
    architecture.layers.get(layer)?.blocks.iter().find_map(|block| match &block.kind {
        BlockKind::Attention(attention) if is_rotated => Some(attention.head_dim),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Family, Hyperparameters};

    #[test]
    fn names_are_translated() {
        let llama = Hyperparameters { layers: 30, ..Hyperparameters::tiny() }.describe();
        for (ours, theirs) in [
            ("token_embd.weight", Some("model.embed_tokens.weight")),
            ("output_norm.weight", Some("model.norm.weight")),
            ("output.weight", Some("lm_head.weight")),
            ("blk.0.attn_norm.weight", Some("model.layers.0.input_layernorm.weight")),
            ("blk.29.attn_output.weight", Some("model.layers.29.self_attn.o_proj.weight")),
            ("blk.7.attn_k.bias", Some("model.layers.7.self_attn.k_proj.bias")),
            ("blk.3.ffn_down.weight", Some("model.layers.3.mlp.down_proj.weight")),
            ("blk.3.post_ffw_norm.weight", None),
            ("rope_freqs.weight", None),
            ("blk.03.ffn_down.weight", None),
            ("blk.-1.ffn_down.weight", None),
            ("blk.1.ffn_down.scale", None),
            ("blk.1", None),
            ("", None),
        ] {
            assert_eq!(hugging_face(ours, &llama).as_deref(), theirs, "{ours}");
        }
        assert_eq!(llama_cpp("model.layers.12.mlp.gate_proj", &llama).as_deref(), Some("blk.12.ffn_gate"));
        assert_eq!(llama_cpp("lm_head", &llama), None);
        assert_eq!(interleaved_head("model.layers.0.self_attn.q_proj.weight", &llama), Some(8));
        assert_eq!(interleaved_head("model.layers.0.self_attn.v_proj.weight", &llama), None);
        let qwen2 = Architecture { family: Family::named("qwen2").unwrap(), ..llama };
        assert_eq!(interleaved_head("model.layers.0.self_attn.q_proj.weight", &qwen2), None);
    }
}
