//! Converts tensor names between llama.cpp and Hugging Face.

use crate::Architecture;
use crate::tensor::interleaved_row;

/// `(llama.cpp, Hugging Face)` names outside of the layers.
const GLOBAL: [(&str, &str); 3] =
    [("token_embd", "model.embed_tokens"), ("output_norm", "model.norm"), ("output", "lm_head")];

/// `(llama.cpp, Hugging Face)` names in a layer, except for the norms of attention and MLP.
const LAYER: [(&str, &str); 9] = [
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

/// Norms before attention and MLP.
const INPUT_NORMS: [(&str, &str); 2] = [("attn_norm", "input_layernorm"), ("ffn_norm", "post_attention_layernorm")];
/// Norms after attention and MLP.
const OUTPUT_NORMS: [(&str, &str); 2] =
    [("post_attention_norm", "post_attention_layernorm"), ("post_ffw_norm", "post_feedforward_layernorm")];

/// The Hugging Face name of a tensor; `None` if it has none (`rope_freqs.weight`).
pub(super) fn hugging_face(name: &str, architecture: &Architecture) -> Option<String> {
    let (module, kind) = name.rsplit_once('.')?;
    if !matches!(kind, "weight" | "bias") {
        return None;
    }
    if let Some((_, theirs)) = GLOBAL.iter().find(|(ours, _)| *ours == module) {
        return Some(format!("{theirs}.{kind}"));
    }
    let (layer, part) = module.strip_prefix("blk.")?.split_once('.')?;
    let layer: u32 = layer.parse().ok().filter(|n: &u32| n.to_string() == layer)?;
    let norms = if architecture.output_norms { OUTPUT_NORMS } else { INPUT_NORMS };
    let (_, theirs) = LAYER.iter().chain(&norms).find(|(ours, _)| *ours == part)?;
    Some(format!("model.layers.{layer}.{theirs}.{kind}"))
}

/// The llama.cpp name of a linear layer, such as `blk.0.attn_q`; `None` if it has none.
pub(super) fn llama_cpp(module: &str) -> Option<String> {
    let (layer, part) = module.strip_prefix("model.layers.")?.split_once('.')?;
    let (ours, _) = LAYER.iter().find(|(_, theirs)| *theirs == part)?;
    Some(format!("blk.{layer}.{ours}"))
}

/// The llama.cpp name of a tensor; `None` if it has none.
pub(super) fn llama_cpp_tensor(name: &str, architecture: &Architecture) -> Option<String> {
    let (module, kind) = name.rsplit_once('.')?;
    if let Some((ours, _)) = GLOBAL.iter().find(|(_, theirs)| *theirs == module) {
        return Some(format!("{ours}.{kind}"));
    }
    let (layer, part) = module.strip_prefix("model.layers.")?.split_once('.')?;
    let norms = if architecture.output_norms { OUTPUT_NORMS } else { INPUT_NORMS };
    let (ours, _) = LAYER.iter().chain(&norms).find(|(_, theirs)| *theirs == part)?;
    Some(format!("blk.{layer}.{ours}.{kind}"))
}

/// The llama.cpp name of a model family.
pub(super) fn general_architecture(architecture: &Architecture) -> &str {
    match architecture.family.as_str() {
        "mistral" => "llama",
        family => family,
    }
}

/// For each row of a tensor in a GGUF file, its number in Hugging Face's tensor.
pub(super) fn row_order(hugging_face_name: &str, rows: usize, architecture: &Architecture) -> Vec<usize> {
    let mut order: Vec<usize> = (0..rows).collect();
    if is_interleaved(hugging_face_name, general_architecture(architecture)) {
        order.sort_by_key(|&row| interleaved_row(row, architecture.head_dim));
    }
    order
}

/// Whether llama.cpp's converter interleaves the rotary halves of this tensor's heads. It does so only for `llama`, the
/// `general.architecture` of Mistral, too.
pub(super) fn is_interleaved(hugging_face_name: &str, general_architecture: &str) -> bool {
    general_architecture == "llama"
        && (hugging_face_name.contains(".q_proj.") || hugging_face_name.contains(".k_proj."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_translated() {
        let llama = Architecture::tiny();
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
        assert_eq!(llama_cpp("model.layers.12.mlp.gate_proj").as_deref(), Some("blk.12.ffn_gate"));
        assert_eq!(llama_cpp("lm_head"), None);
        assert!(is_interleaved("model.layers.0.self_attn.q_proj.weight", "llama"));
        assert!(!is_interleaved("model.layers.0.self_attn.v_proj.weight", "llama"));
        assert!(!is_interleaved("model.layers.0.self_attn.q_proj.weight", "qwen2"));
    }
}
