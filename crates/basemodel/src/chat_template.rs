//! Reads the model's own chat template, a Jinja source.

use crate::gguf::Metadata;
use crate::{Error, files};
use serde_json::{Map, Value};
use std::path::Path;

/// Size limit of a template in bytes; real ones have some ten kilobytes.
const TEMPLATE_LIMIT: u64 = 1 << 20;

/// The template of a model directory: `chat_template.jinja`, or `chat_template` in the tokenizer's configuration.
pub(crate) fn from_directory(directory: &Path, tokenizer_config: &Map<String, Value>) -> Result<Option<String>, Error> {
    match files::read_text(&directory.join("chat_template.jinja"), TEMPLATE_LIMIT)? {
        Some(source) => Ok(Some(source)),
        None => configured(tokenizer_config, &directory.join("tokenizer_config.json")),
    }
}

/// Reads `chat_template`: a string, or a list of named templates with one named `default`.
fn configured(config: &Map<String, Value>, path: &Path) -> Result<Option<String>, Error> {
    let malformed = || Error::malformed(path, "chat_template is neither a string nor a list with one named default");
    match config.get("chat_template") {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(source)) => Ok(Some(source.clone())),
        Some(Value::Array(named)) => {
            let default = named.iter().find(|t| t.get("name").and_then(Value::as_str) == Some("default"));
            let source = default.and_then(|t| t.get("template")).and_then(Value::as_str);
            source.map(|s| Some(s.to_owned())).ok_or_else(malformed)
        }
        Some(_) => Err(malformed()),
    }
}

/// The template of a GGUF file.
pub(crate) fn from_gguf(metadata: &Metadata) -> Result<Option<String>, Error> {
    Ok(metadata.text("tokenizer.chat_template")?.map(str::to_owned))
}
