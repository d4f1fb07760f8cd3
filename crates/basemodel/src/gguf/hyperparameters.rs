//! Describes an architecture as llama.cpp reads it.

use super::architecture::llama3_divisors;
use super::{Fields, Value};
use crate::{Activation, Hyperparameters, RotaryScaling};

/// What a model has that llama.cpp lacks in a family with this activation, with or without biases of queries, keys and
/// values, and without options.
pub(crate) fn unlike(model: &Hyperparameters, activation: Activation, qkv_bias: bool) -> Option<&'static str> {
    let variants = [
        (model.activation != activation, "this activation"),
        (model.output_bias || model.mlp_bias || model.qkv_bias != qkv_bias, "these biases"),
        (matches!(model.rotary.scaling, RotaryScaling::Llama3 { .. }), "rotary scaling llama3"),
    ];
    variants.into_iter().find_map(|(found, what)| found.then_some(what))
}

/// The metadata.
pub(super) fn fields(a: &Hyperparameters) -> Fields {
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
        ("rope.freq_base", Value::F32(a.rotary.theta as f32)),
    ];
    fields.extend(a.sliding_window.map(|window| ("attention.sliding_window", size(window))));
    match a.rotary.scaling {
        RotaryScaling::Default => {}
        RotaryScaling::Linear { factor } => {
            fields.push(("rope.scaling.type", Value::String("linear".into())));
            fields.push(("rope.scaling.factor", Value::F32(factor as f32)));
        }
        RotaryScaling::Llama3 { original_max_positions, .. } => {
            fields.push(("rope.scaling.original_context_length", size(original_max_positions)));
        }
    }
    let family = a.family.gguf.architecture;
    let fields = fields.into_iter().map(|(key, value)| (format!("{family}.{key}"), value));
    fields.chain([("general.architecture".into(), Value::String(family.into()))]).collect()
}

/// The tensor `rope_freqs.weight`, if there must be one.
pub(super) fn rotary_divisors(a: &Hyperparameters) -> Option<Vec<f32>> {
    let RotaryScaling::Llama3 { factor, low_freq_factor, high_freq_factor, original_max_positions } = a.rotary.scaling
    else {
        return None;
    };
    let ramp = [low_freq_factor, high_freq_factor];
    let divisors = llama3_divisors(a.head_dim / 2, a.rotary.theta, factor, ramp, original_max_positions);
    Some(divisors.map(|divisor| divisor as f32).collect())
}
