//! Makes the files with which transformers reads the model of a GGUF file, other than its weights.

use crate::config;
use crate::gguf::Metadata;
use crate::{Activation, Architecture, Error, Family, Hyperparameters, RotaryScaling, SpecialTokens};
use serde_json::{Map, Value, json};
use std::path::Path;
use tokenizers::Tokenizer;

/// Name and content of a file.
pub type TransformersFile = (&'static str, Vec<u8>);

/// The files.
pub(crate) fn files(
    architecture: &Architecture,
    metadata: &Metadata,
    tokenizer: &Tokenizer,
    stop_ids: &[u32],
    chat_template: Option<&str>,
) -> Result<Vec<TransformersFile>, Error> {
    let begin = metadata.id("tokenizer.ggml.bos_token_id")?;
    let mut config = configuration(architecture, metadata.file())?;
    let ends = json!({"bos_token_id": begin, "eos_token_id": stop_ids});
    config.extend(ends.as_object().cloned().unwrap_or_default());
    let SpecialTokens { bos, eos } = SpecialTokens::from_gguf(metadata)?;
    let mut tokenizer_config = json!({
        "tokenizer_class": "PreTrainedTokenizerFast",
        "bos_token": bos,
        "eos_token": eos,
        "pad_token": metadata.token_text("tokenizer.ggml.padding_token_id")?,
        "unk_token": metadata.token_text("tokenizer.ggml.unknown_token_id")?,
        "clean_up_tokenization_spaces": false,
        "model_max_length": architecture.max_positions,
        "chat_template": chat_template,
    });
    if let Some(config) = tokenizer_config.as_object_mut() {
        config.retain(|_, value| !value.is_null());
    }
    let tokenizer = tokenizer.to_string(false).map_err(|error| Error::tokenizer(metadata.file(), error.to_string()))?;
    Ok(vec![
        ("config.json", format!("{:#}\n", Value::Object(config)).into_bytes()),
        ("generation_config.json", format!("{ends:#}\n").into_bytes()),
        ("tokenizer.json", tokenizer.into_bytes()),
        ("tokenizer_config.json", format!("{tokenizer_config:#}\n").into_bytes()),
    ])
}

/// The content of `config.json`, in the form that transformers 4 and 5 read.
///
/// It is read back, so that no model is written as something else. `file` is named if it would be.
fn configuration(architecture: &Architecture, file: &Path) -> Result<Map<String, Value>, Error> {
    // Several families can have one name in GGUF: a `llama` with a window is a Mistral.
    let mut named_alike =
        Family::all().filter(|family| family.gguf.architecture == architecture.family.gguf.architecture);
    let written = Hyperparameters::of(architecture).and_then(|model| {
        named_alike.find_map(|family| {
            let model = Hyperparameters { family, ..model };
            Some(keys(&model)).filter(|config| config::parse(config, file).is_ok_and(|read| read == model.describe()))
        })
    });
    let what = "this variant of the model in transformers' format";
    written.ok_or_else(|| Error::unsupported(file.display().to_string(), what))
}

fn keys(model: &Hyperparameters) -> Map<String, Value> {
    let activation = match model.activation {
        Activation::Silu => "silu",
        Activation::GeluTanh => "gelu_pytorch_tanh",
    };
    // Through the shortest decimal form: 1e-5 stays 1e-5.
    let epsilon: Option<f64> = model.norm_epsilon.to_string().parse().ok();
    let scaling = match model.rotary.scaling {
        RotaryScaling::Default => Value::Null,
        RotaryScaling::Linear { factor } => json!({"type": "linear", "rope_type": "linear", "factor": factor}),
        RotaryScaling::Llama3 { factor, low_freq_factor, high_freq_factor, original_max_positions } => json!({
            "rope_type": "llama3",
            "factor": factor,
            "low_freq_factor": low_freq_factor,
            "high_freq_factor": high_freq_factor,
            "original_max_position_embeddings": original_max_positions,
        }),
    };
    let config = json!({
        "architectures": [model.family.class],
        "model_type": model.family.name,
        "vocab_size": model.vocab_size,
        "hidden_size": model.hidden_size,
        "intermediate_size": model.intermediate_size,
        "num_hidden_layers": model.layers,
        "num_attention_heads": model.heads,
        "num_key_value_heads": model.kv_heads,
        "head_dim": model.head_dim,
        "hidden_act": activation,
        "max_position_embeddings": model.max_positions,
        "rms_norm_eps": epsilon,
        "rope_theta": model.rotary.theta,
        "rope_scaling": scaling,
        "sliding_window": model.sliding_window,
        "attention_bias": model.qkv_bias,
        "mlp_bias": model.mlp_bias,
        "tie_word_embeddings": model.tied_embeddings,
    });
    config.as_object().cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::PathBuf;

    #[test]
    fn configurations_of_all_families_are_written_as_they_are_read() {
        let variants = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../engine/tests/fixtures/variants");
        let mut families = std::collections::BTreeSet::new();
        for variant in fs::read_dir(variants).unwrap() {
            let file = variant.unwrap().path().join("model/config.json");
            let original: Map<String, Value> = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
            let architecture = config::parse(&original, &file).unwrap();
            // Only models of GGUF files are written.
            if architecture.family.gguf.lacks.is_some() {
                let written = configuration(&architecture, &file).unwrap();
                assert_eq!(written["architectures"], original["architectures"], "{}", file.display());
            }
            families.insert(architecture.family.name);
        }
        assert_eq!(families, Family::names().collect(), "every family needs a fixture");
    }

    #[test]
    fn what_transformers_has_no_name_for_is_refused() {
        // Its llama has biases in all attention layers or in none.
        let odd = Hyperparameters { qkv_bias: true, ..Hyperparameters::tiny() }.describe();
        let refused = configuration(&odd, Path::new("m.gguf")).unwrap_err().to_string();
        assert_eq!(refused, "m.gguf: this variant of the model in transformers' format is not supported");
        let windowed = Hyperparameters { sliding_window: Some(32), ..Hyperparameters::tiny() }.describe();
        assert_eq!(configuration(&windowed, Path::new("m.gguf")).unwrap()["model_type"], "mistral");
    }
}
