//! Makes the files with which transformers reads the model of a GGUF file, other than its weights.

use crate::architecture::config;
use crate::gguf::Metadata;
use crate::{Activation, Architecture, Error, RotaryScaling, SpecialTokens};
use serde_json::{Map, Value, json};
use std::path::Path;
use tokenizers::Tokenizer;

/// `model_type` and class of each family.
const CLASSES: [(&str, &str); 6] = [
    ("llama", "LlamaForCausalLM"),
    ("mistral", "MistralForCausalLM"),
    ("qwen2", "Qwen2ForCausalLM"),
    ("qwen3", "Qwen3ForCausalLM"),
    ("gemma", "GemmaForCausalLM"),
    ("olmo2", "Olmo2ForCausalLM"),
];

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
    // GGUF calls Mistral `llama`, but only Mistral has windows.
    let windowed = architecture.family == "llama" && architecture.sliding_window.is_some();
    let family = if windowed { "mistral" } else { architecture.family.as_str() };
    let class = CLASSES.iter().find(|(known, _)| *known == family).map(|(_, class)| class);
    let activation = match architecture.activation {
        Activation::Silu => "silu",
        Activation::GeluTanh => "gelu_pytorch_tanh",
    };
    // Through the shortest decimal form: 1e-5 stays 1e-5.
    let epsilon: Option<f64> = architecture.norm_epsilon.to_string().parse().ok();
    let scaling = match architecture.rope_scaling {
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
        "architectures": [class],
        "model_type": family,
        "vocab_size": architecture.vocab_size,
        "hidden_size": architecture.hidden_size,
        "intermediate_size": architecture.intermediate_size,
        "num_hidden_layers": architecture.layers,
        "num_attention_heads": architecture.heads,
        "num_key_value_heads": architecture.kv_heads,
        "head_dim": architecture.head_dim,
        "hidden_act": activation,
        "max_position_embeddings": architecture.max_positions,
        "rms_norm_eps": epsilon,
        "rope_theta": architecture.rope_theta,
        "rope_scaling": scaling,
        "sliding_window": architecture.sliding_window,
        "attention_bias": architecture.qkv_bias,
        "mlp_bias": architecture.mlp_bias,
        "tie_word_embeddings": architecture.tied_embeddings,
    });
    let config = config.as_object().cloned().unwrap_or_default();
    let expected = Architecture { family: family.to_owned(), ..architecture.clone() };
    if config::parse(&config, file)? != expected {
        return Err(Error::unsupported(
            file.display().to_string(),
            "this variant of the model in transformers' format",
        ));
    }
    Ok(config)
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
            let written = configuration(&architecture, &file).unwrap();
            assert_eq!(written["architectures"], original["architectures"], "{}", file.display());
            families.insert(architecture.family);
        }
        assert_eq!(families.len(), CLASSES.len(), "{families:?}");
    }

    #[test]
    fn what_transformers_has_no_name_for_is_refused() {
        // Its llama has biases in all attention layers or in none.
        let odd = Architecture { qkv_bias: true, ..Architecture::tiny() };
        let refused = configuration(&odd, Path::new("m.gguf")).unwrap_err().to_string();
        assert_eq!(refused, "m.gguf: this variant of the model in transformers' format is not supported");
        let windowed = Architecture { sliding_window: Some(32), ..Architecture::tiny() };
        assert_eq!(configuration(&windowed, Path::new("m.gguf")).unwrap()["model_type"], "mistral");
    }
}
