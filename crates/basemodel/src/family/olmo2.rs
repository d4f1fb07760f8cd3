//! OLMo 2: norms come after attention and MLP, and queries and keys are normalized as a whole.

use super::{Family, InGguf};
use crate::config::Config;
use crate::gguf::unlike;
use crate::{Activation, Architecture, Error, Hyperparameters, Norms, QkNorm};
use serde_json::json;

pub(super) static OLMO2: Family = Family {
    name: "olmo2",
    class: "Olmo2ForCausalLM",
    defaults: || json!({"rms_norm_eps": 1e-5}),
    describe,
    nesting: None,
    gguf: InGguf {
        architecture: "olmo2",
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

/// In GGUF files OLMo 3 has the same name, and a sliding window, for which it is refused.
fn implied(stored: Hyperparameters) -> Hyperparameters {
    Hyperparameters { norms: Norms::After, qk_norm: Some(QkNorm::Projection), ..stored }
}
