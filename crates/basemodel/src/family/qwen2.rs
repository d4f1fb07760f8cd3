//! Qwen 2 and 2.5: queries, keys and values have biases.

use super::{Family, InGguf};
use crate::config::Config;
use crate::gguf::unlike;
use crate::{Activation, Architecture, Error, Hyperparameters};
use serde_json::json;

pub(super) static QWEN2: Family = Family {
    name: "qwen2",
    class: "Qwen2ForCausalLM",
    defaults: || json!({"rms_norm_eps": 1e-6}),
    describe,
    nesting: None,
    gguf: InGguf {
        architecture: "qwen2",
        interleaved: false,
        read: Some(|stored| stored),
        lacks: Some(|model| unlike(model, Activation::Silu, true)),
    },
};

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    config.refuse_windows()?;
    Ok(Hyperparameters { qkv_bias: true, ..config.hyperparameters()? }.describe())
}
