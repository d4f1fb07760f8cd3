//! Qwen 3: each head of queries and keys has a norm.

use super::{Family, InGguf};
use crate::config::Config;
use crate::gguf::unlike;
use crate::{Activation, Architecture, Error, Hyperparameters, QkNorm};
use serde_json::json;

pub(super) static QWEN3: Family = Family {
    name: "qwen3",
    class: "Qwen3ForCausalLM",
    defaults: || json!({"rms_norm_eps": 1e-6, "head_dim": 128}),
    describe,
    nesting: None,
    gguf: InGguf {
        architecture: "qwen3",
        interleaved: false,
        read: Some(implied),
        lacks: Some(|model| unlike(model, Activation::Silu, false)),
    },
};

fn describe(config: &Config<'_>) -> Result<Architecture, Error> {
    config.refuse_windows()?;
    let bias = config.flag("attention_bias")?;
    Ok(implied(Hyperparameters { qkv_bias: bias, output_bias: bias, ..config.hyperparameters()? }).describe())
}

fn implied(stored: Hyperparameters) -> Hyperparameters {
    Hyperparameters { qk_norm: Some(QkNorm::Head), ..stored }
}
