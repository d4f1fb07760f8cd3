//! SmolLM3: a LLaMA in which some layers, by default every fourth, do not rotate queries and keys.

use super::{Family, InGguf};
use crate::config::Config;
use crate::{Architecture, Error, Hyperparameters};
use serde_json::{Value, json};

pub(super) static SMOLLM3: Family = Family {
    name: "smollm3",
    class: "SmolLM3ForCausalLM",
    defaults,
    describe,
    nesting: None,
    gguf: InGguf { architecture: "smollm3", interleaved: true, read: None, lacks: None },
};

fn defaults() -> Value {
    json!({
        "vocab_size": 128_256, "hidden_size": 2048, "intermediate_size": 11_008, "num_hidden_layers": 36,
        "num_attention_heads": 16, "num_key_value_heads": 4, "max_position_embeddings": 32_768,
        "rope_theta": 2e6, "no_rope_layer_interval": 4, "rms_norm_eps": 1e-6, "tie_word_embeddings": true,
    })
}

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    let (sizes, bias, mlp_bias) = (config.hyperparameters()?, config.flag("attention_bias")?, config.flag("mlp_bias")?);
    let mut architecture = Hyperparameters { qkv_bias: bias, output_bias: bias, mlp_bias, ..sizes }.describe();

    // Against its name, the list has a 1 for each layer that does rotate.
    let is_one = |item: &Value| item.as_u64().filter(|number| *number <= 1).map(|number| number == 1);
    let rotates = match config.by_layer("no_rope_layers", sizes.layers, "0 or 1", is_one)? {
        Some(listed) => listed,
        None => {
            let period = config.period("no_rope_layer_interval")?;
            (1..=sizes.layers).map(|layer| layer % period != 0).collect()
        }
    };
    let slides = match config.sliding_layers(sizes.layers)? {
        Some(listed) => listed,
        None => {
            let windowed = config.flag("use_sliding_window")? && config.size("sliding_window")?.is_some();
            rotates.iter().map(|rotates| windowed && !rotates).collect()
        }
    };
    for ((attention, rotates), slides) in architecture.attentions_mut().zip(rotates).zip(slides) {
        attention.rotary = attention.rotary.filter(|_| rotates);
        attention.window = slides.then(|| config.window()).transpose()?;
    }
    Ok(architecture)
}
