//! Describes an architecture as llama.cpp reads it.

use super::{Fields, Value, names};
use crate::architecture::gguf::llama3_divisors;
use crate::{Activation, Architecture, RotaryScaling};

/// What llama.cpp cannot compute of an architecture, if anything.
pub(super) fn unsupported(a: &Architecture) -> Option<&'static str> {
    let family = names::general_architecture(a);
    let (llama, gemma) = (family == "llama", family == "gemma");
    let variants = [
        (gemma != (a.activation == Activation::GeluTanh), "this activation"),
        (gemma && !a.tied_embeddings, "an untied head"),
        (!llama && (a.output_bias || a.mlp_bias || a.qkv_bias != (family == "qwen2")), "these biases"),
        (!llama && matches!(a.rope_scaling, RotaryScaling::Llama3 { .. }), "rotary scaling llama3"),
    ];
    variants.into_iter().find_map(|(found, what)| found.then_some(what))
}

/// The metadata.
pub(super) fn fields(a: &Architecture) -> Fields {
    let size = |size: usize| Value::Unsigned(size as u64);
    let mut fields = vec![
        ("context_length", size(a.max_positions)),
        ("embedding_length", size(a.hidden_size)),
        ("feed_forward_length", size(a.intermediate_size)),
        ("block_count", size(a.layers)),
        ("vocab_size", size(a.vocab_size)),
        ("attention.head_count", size(a.heads)),
        ("attention.head_count_kv", size(a.kv_heads)),
        ("attention.key_length", size(a.head_dim)),
        ("attention.value_length", size(a.head_dim)),
        ("attention.layer_norm_rms_epsilon", Value::F32(a.norm_epsilon)),
        ("rope.dimension_count", size(a.head_dim)),
        ("rope.freq_base", Value::F32(a.rope_theta as f32)),
    ];
    fields.extend(a.sliding_window.map(|window| ("attention.sliding_window", size(window))));
    match a.rope_scaling {
        RotaryScaling::Default => {}
        RotaryScaling::Linear { factor } => {
            fields.push(("rope.scaling.type", Value::String("linear".into())));
            fields.push(("rope.scaling.factor", Value::F32(factor as f32)));
        }
        RotaryScaling::Llama3 { original_max_positions, .. } => {
            fields.push(("rope.scaling.original_context_length", size(original_max_positions)));
        }
    }
    let family = names::general_architecture(a);
    let fields = fields.into_iter().map(|(key, value)| (format!("{family}.{key}"), value));
    fields.chain([("general.architecture".into(), Value::String(family.into()))]).collect()
}

/// The tensor `rope_freqs.weight`, if there must be one.
pub(super) fn rotary_divisors(a: &Architecture) -> Option<Vec<f32>> {
    let RotaryScaling::Llama3 { factor, low_freq_factor, high_freq_factor, original_max_positions } = a.rope_scaling
    else {
        return None;
    };
    let ramp = [low_freq_factor, high_freq_factor];
    let divisors = llama3_divisors(a.head_dim / 2, a.rope_theta, factor, ramp, original_max_positions);
    Some(divisors.map(|divisor| divisor as f32).collect())
}
