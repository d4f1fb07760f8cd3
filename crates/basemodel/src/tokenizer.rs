//! The model's tokenizer, loaded from `tokenizer.json` or built from GGUF metadata.

mod byte_level;
mod sentencepiece;
#[cfg(test)]
mod tests;
mod to_gguf;
mod vocabulary;

pub(crate) use to_gguf::to_gguf;

use crate::gguf::Metadata;
use crate::{Error, contain, files};
use serde_json::{Value, json};
use std::fmt::Display;
use std::path::Path;
use tokenizers::models::bpe::BpeBuilder;
use tokenizers::{AddedToken, Tokenizer};
use vocabulary::Vocabulary;

/// Loads a `tokenizer.json`.
pub(crate) fn from_file(path: &Path) -> Result<Tokenizer, Error> {
    let missing = || Error::tokenizer(path, "there is no such file (a fast tokenizer, tokenizer.json, is wanted)");
    let bytes = files::read(path, files::TOKENIZER_LIMIT)?.ok_or_else(missing)?;
    build(&bytes, path)
}

/// Builds the tokenizer from the metadata of a GGUF file.
pub(crate) fn from_gguf(metadata: &Metadata) -> Result<Tokenizer, Error> {
    let file = metadata.file();
    let vocabulary = Vocabulary::read(metadata)?;
    let parts = match metadata.text("tokenizer.ggml.model")? {
        Some("gpt2") => byte_level::parts(metadata, &vocabulary)?,
        Some("llama") => sentencepiece::parts(metadata, &vocabulary)?,
        Some(other) => {
            return Err(Error::unsupported(file.display().to_string(), format!("tokenizer.ggml.model {other}")));
        }
        None => return Err(Error::tokenizer(file, "metadata key tokenizer.ggml.model is missing")),
    };
    let frame = template(metadata, &vocabulary, parts.begins)?;
    guarded(file, || parts.assemble(frame, vocabulary.added_tokens()))
}

fn build(bytes: &[u8], file: &Path) -> Result<Tokenizer, Error> {
    // The library panics if a part of the description is not JSON or has the wrong type.
    let not_json = |reason: &dyn Display| Error::tokenizer(file, format!("is not JSON: {reason}"));
    let description = str::from_utf8(bytes).map_err(|e| not_json(&e))?;
    description.parse::<Value>().map_err(|e| not_json(&e))?;
    guarded(file, || parse(description))
}

/// Reads the text of a `tokenizer.json`. The library's other functions for this are generic: each would compile all
/// its parsers again in this crate.
fn parse(description: &str) -> tokenizers::Result<Tokenizer> {
    description.parse()
}

/// Builds a tokenizer and converts panics of the library, which occur for invalid input, into errors.
fn guarded(file: &Path, build: impl FnOnce() -> tokenizers::Result<Tokenizer>) -> Result<Tokenizer, Error> {
    contain(|| build().map_err(|e| e.to_string())).map_err(|e| Error::tokenizer(file, format!("cannot be built: {e}")))
}

/// The parts of a tokenizer that differ between its kinds. Small parts are described as in `tokenizer.json`; the
/// vocabulary is passed directly, which is ten times as fast.
struct Parts {
    normalizer: Value,
    pre_tokenizer: Value,
    decoder: Value,
    model: BpeBuilder,
    /// Whether sequences begin with the beginning-of-sequence token if the metadata does not say so.
    begins: bool,
}

impl Parts {
    fn assemble(self, post_processor: Value, added: Vec<AddedToken>) -> tokenizers::Result<Tokenizer> {
        let description = json!({
            "normalizer": self.normalizer,
            "pre_tokenizer": self.pre_tokenizer,
            "post_processor": post_processor,
            "decoder": self.decoder,
            "model": {"type": "BPE", "vocab": {}, "merges": []},
        });
        let mut tokenizer = parse(&description.to_string())?;
        tokenizer.with_model(self.model.build()?);
        tokenizer.add_tokens(added)?;
        Ok(tokenizer)
    }
}

/// The post-processor that adds the tokens at the beginning and end of a sequence, if the metadata requires them.
fn template(metadata: &Metadata, vocabulary: &Vocabulary<'_>, begins: bool) -> Result<Value, Error> {
    let begin = metadata.flag("tokenizer.ggml.add_bos_token")?.unwrap_or(begins);
    let end = metadata.flag("tokenizer.ggml.add_eos_token")?.unwrap_or(false);
    if !begin && !end {
        return Ok(Value::Null);
    }
    let (mut single, mut pair, mut special) = (Vec::new(), Vec::new(), serde_json::Map::new());
    let mut frame = |wanted: bool, key: &str| -> Result<Option<String>, Error> {
        if !wanted {
            return Ok(None);
        }
        let missing = || Error::tokenizer(metadata.file(), format!("metadata key {key} is missing"));
        let id = metadata.id(key)?.ok_or_else(missing)?;
        let text = vocabulary.text(id)?.to_owned();
        special.insert(text.clone(), json!({"id": text, "ids": [id], "tokens": [text]}));
        Ok(Some(text))
    };
    let first = frame(begin, "tokenizer.ggml.bos_token_id")?;
    let last = frame(end, "tokenizer.ggml.eos_token_id")?;
    for (sequence, type_id) in [("A", 0), ("B", 1)] {
        let mut framed = Vec::new();
        framed.extend(first.iter().map(|text| json!({"SpecialToken": {"id": text, "type_id": type_id}})));
        framed.push(json!({"Sequence": {"id": sequence, "type_id": type_id}}));
        framed.extend(last.iter().map(|text| json!({"SpecialToken": {"id": text, "type_id": type_id}})));
        if type_id == 0 {
            single.clone_from(&framed);
        }
        pair.extend(framed);
    }
    Ok(json!({"type": "TemplateProcessing", "single": single, "pair": pair, "special_tokens": special}))
}
