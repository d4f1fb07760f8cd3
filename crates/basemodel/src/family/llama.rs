//! LLaMA 1 to 3, and models of the same build such as SmolLM2.

use super::{Family, InGguf};
use crate::config::Config;
use crate::{Activation, Architecture, Error, Hyperparameters};
use serde_json::json;

pub(crate) static LLAMA: Family = Family {
    name: "llama",
    class: "LlamaForCausalLM",
    defaults: || json!({"rms_norm_eps": 1e-6}),
    describe,
    nesting: None,
    gguf: IN_GGUF,
};

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    config.refuse_windows()?;
    let (bias, mlp_bias) = (config.flag("attention_bias")?, config.flag("mlp_bias")?);
    Ok(Hyperparameters { qkv_bias: bias, output_bias: bias, mlp_bias, ..config.hyperparameters()? }.describe())
}

/// For llama.cpp a Mistral is a LLaMA with a sliding window.
pub(super) const IN_GGUF: InGguf = InGguf {
    architecture: "llama",
    interleaved: true,
    read: Some(|stored| stored),
    lacks: Some(|model| (model.activation != Activation::Silu).then_some("this activation")),
};
