//! Gemma 1: scaled embeddings, GELU, and norms whose weights are an offset from one.

use super::{Family, InGguf};
use crate::config::Config;
use crate::gguf::unlike;
use crate::{Activation, Architecture, Error, Hyperparameters};
use serde_json::json;

pub(super) static GEMMA: Family = Family {
    name: "gemma",
    class: "GemmaForCausalLM",
    defaults: || json!({"rms_norm_eps": 1e-6, "head_dim": 256, "tie_word_embeddings": true}),
    describe,
    nesting: None,
    gguf: InGguf {
        architecture: "gemma",
        interleaved: false,
        read: None,
        lacks: Some(|model| {
            unlike(model, Activation::GeluTanh, false).or((!model.tied_embeddings).then_some("an untied head"))
        }),
    },
};

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    config.refuse_windows()?;
    let activation = match (config.text("hidden_activation")?, config.text("hidden_act")?) {
        // It was published with `gelu`, but is computed with the tanh approximation.
        (None, None | Some("gelu")) => Activation::GeluTanh,
        _ => config.activation()?,
    };
    let (sizes, bias) = (config.hyperparameters_with(activation, config.rotary()?)?, config.flag("attention_bias")?);
    let embedding_scale = (sizes.hidden_size as f32).sqrt();
    Ok(Hyperparameters { norm_unit_offset: true, embedding_scale, qkv_bias: bias, output_bias: bias, ..sizes }
        .describe())
}
