//! Gemma 3, for text alone (270M, 1B) or nested in a multimodal model (4B and up).
//!
//! Blocks have norms before and after them. Most layers see only a window, and rotate with frequencies of their own.

use super::{Family, InGguf, Nesting};
use crate::config::{Config, rotary};
use crate::{Architecture, Error, Hyperparameters, Norms, QkNorm};
use serde_json::{Value, json};

pub(super) static GEMMA3_TEXT: Family =
    Family { name: "gemma3_text", class: "Gemma3ForCausalLM", defaults, describe, nesting: None, gguf: IN_GGUF };

pub(super) static GEMMA3: Family = Family {
    name: "gemma3",
    class: "Gemma3ForConditionalGeneration",
    defaults,
    // This class of transformers ignores `final_logit_softcapping`.
    describe: |config| Ok(Architecture { logit_softcap: None, ..describe(config)? }),
    nesting: Some(Nesting {
        text_type: "gemma3_text",
        prefixes: &[("language_model.model.", "model.language_model."), ("language_model.lm_head.", "lm_head.")],
    }),
    gguf: IN_GGUF,
};

const IN_GGUF: InGguf = InGguf { architecture: "gemma3", interleaved: false, read: None, lacks: None };

fn defaults() -> Value {
    json!({
        "vocab_size": 262_208, "hidden_size": 2304, "intermediate_size": 9216, "num_hidden_layers": 26,
        "num_attention_heads": 8, "num_key_value_heads": 4, "head_dim": 256, "query_pre_attn_scalar": 256,
        "max_position_embeddings": 131_072, "sliding_window": 4096, "sliding_window_pattern": 6,
        "rope_theta": 1e6, "rope_local_base_freq": 1e4,
        "hidden_activation": "gelu_pytorch_tanh", "rms_norm_eps": 1e-6, "tie_word_embeddings": true,
    })
}

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    let (mut full, mut sliding) = (Vec::from_iter(config.object("rope_scaling")?), Vec::new());
    if let Some(by_type) = config.object("rope_parameters")? {
        full.extend(by_type.object("full_attention")?);
        sliding.extend(by_type.object("sliding_attention")?);
        if ["rope_type", "rope_theta"].iter().any(|key| by_type.value(key).is_some()) {
            return Err(config.unsupported("one rope_parameters for both types of layers"));
        }
    }
    let global = rotary(&full, config.required_number("rope_theta")?)?;
    let local = rotary(&sliding, config.required_number("rope_local_base_freq")?)?;

    let (sizes, bias) = (config.hyperparameters_with(config.activation()?, global)?, config.flag("attention_bias")?);
    let mut architecture = Hyperparameters {
        norms: Norms::Both,
        norm_unit_offset: true,
        qk_norm: Some(QkNorm::Head),
        embedding_scale: (sizes.hidden_size as f32).sqrt(),
        qkv_bias: bias,
        output_bias: bias,
        ..sizes
    }
    .describe();
    architecture.logit_softcap = config.number("final_logit_softcapping")?.map(|cap| cap as f32);

    let slides = match config.sliding_layers(sizes.layers)? {
        Some(listed) => listed,
        None => {
            let period = config.period("sliding_window_pattern")?;
            (1..=sizes.layers).map(|layer| layer % period != 0).collect()
        }
    };
    let scale = (1.0 / config.required_number("query_pre_attn_scalar")?.sqrt()) as f32;
    for (attention, slides) in architecture.attentions_mut().zip(slides) {
        attention.scale = scale;
        if slides {
            (attention.window, attention.rotary) = (Some(config.window()?), Some(local));
        }
    }
    Ok(architecture)
}
