//! The tokens at the beginning and end of a sequence.

use crate::Error;
use crate::gguf::Metadata;
use serde_json::{Map, Value};

/// Texts of the beginning-of-sequence and end-of-sequence tokens, if the model defines them. Chat templates can use
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpecialTokens {
    /// Beginning of a sequence.
    pub bos: Option<String>,
    /// End of a sequence.
    pub eos: Option<String>,
}

impl SpecialTokens {
    /// Reads them from the tokenizer's configuration in a model directory.
    pub(crate) fn from_config(tokenizer_config: &Map<String, Value>) -> Self {
        Self { bos: text(tokenizer_config, "bos_token"), eos: text(tokenizer_config, "eos_token") }
    }

    /// Reads them from the metadata of a GGUF file.
    pub(crate) fn from_gguf(metadata: &Metadata) -> Result<Self, Error> {
        Ok(Self {
            bos: metadata.token_text("tokenizer.ggml.bos_token_id")?,
            eos: metadata.token_text("tokenizer.ggml.eos_token_id")?,
        })
    }
}

/// A special token is a string, or an object with its text in `content`.
fn text(config: &Map<String, Value>, key: &str) -> Option<String> {
    let value = config.get(key)?;
    value.as_str().or_else(|| value.get("content")?.as_str()).map(str::to_owned)
}
