//! Mistral: a LLaMA whose layers may all have a sliding window.

use super::{Family, InGguf};
use crate::config::Config;
use crate::{Architecture, Error, Hyperparameters};
use serde_json::json;

pub(super) static MISTRAL: Family = Family {
    name: "mistral",
    class: "MistralForCausalLM",
    defaults: || json!({"rms_norm_eps": 1e-6}),
    describe,
    nesting: None,
    gguf: InGguf { read: None, ..super::llama::IN_GGUF },
};

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    config.refuse_layer_types()?;
    Ok(Hyperparameters { sliding_window: config.size("sliding_window")?, ..config.hyperparameters()? }.describe())
}
