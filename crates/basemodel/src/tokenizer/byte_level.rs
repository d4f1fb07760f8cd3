//! Byte-level BPE (`tokenizer.ggml.model` is `gpt2`).
//!
//! `tokenizer.ggml.pre` names the rules for splitting text into words before merging. Only names with known rules are
//! accepted, equal to those of the original `tokenizer.json`.

use super::Parts;
use super::vocabulary::Vocabulary;
use crate::Error;
use crate::gguf::Metadata;
use serde_json::{Value, json};
use tokenizers::models::bpe::BpeBuilder;

/// Llama 3's words: contractions, letters, up to three digits, punctuation, line breaks, spaces.
const LLAMA3_WORDS: &str = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";
/// Qwen 2's words: the same with single digits.
const QWEN2_WORDS: &str =
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";

/// The tokenizer for this vocabulary.
pub(super) fn parts(metadata: &Metadata, vocabulary: &Vocabulary<'_>) -> Result<Parts, Error> {
    let file = metadata.file();
    let merges = metadata.strings("tokenizer.ggml.merges")?;
    let merges = merges.ok_or_else(|| Error::tokenizer(file, "metadata key tokenizer.ggml.merges is missing"))?;
    let ids = vocabulary.ids();
    let mut pairs = Vec::with_capacity(merges.len());
    for merge in merges {
        let pair = merge.split_once(' ').filter(|(left, right)| {
            [left, right, format!("{left}{right}").as_str()].iter().all(|token| ids.contains_key(*token))
        });
        let what = || format!("tokenizer.ggml.merges holds {merge:?}, which does not join two tokens into a third");
        let (left, right) = pair.ok_or_else(|| Error::tokenizer(file, what()))?;
        pairs.push((left.to_owned(), right.to_owned()));
    }

    let kind = metadata.text("tokenizer.ggml.pre")?;
    let (normalizer, pre_tokenizer, llama3) = match kind {
        // Splits off single digits, then uses GPT-2's words.
        Some("smollm") => (Value::Null, sequence(json!({"type": "Digits", "individual_digits": true}), true), false),
        Some("gpt-2") => (Value::Null, byte_level(true), false),
        Some("llama-bpe" | "llama3" | "llama-v3") => (Value::Null, sequence(split(LLAMA3_WORDS), false), true),
        // Only Llama 3's words; used by OLMo 2.
        Some("dbrx") => (Value::Null, sequence(split(LLAMA3_WORDS), false), false),
        Some("qwen2") => (json!({"type": "NFC"}), sequence(split(QWEN2_WORDS), false), false),
        Some(other) => {
            return Err(Error::unsupported(file.display().to_string(), format!("tokenizer.ggml.pre {other}")));
        }
        None => return Err(Error::tokenizer(file, "metadata key tokenizer.ggml.pre is missing")),
    };
    Ok(Parts {
        normalizer,
        pre_tokenizer,
        decoder: json!({"type": "ByteLevel", "add_prefix_space": true, "trim_offsets": true, "use_regex": true}),
        model: BpeBuilder::new().vocab_and_merges(ids, pairs).ignore_merges(llama3),
        begins: llama3,
    })
}

fn sequence(first: Value, gpt2_words: bool) -> Value {
    json!({"type": "Sequence", "pretokenizers": [first, byte_level(gpt2_words)]})
}

fn byte_level(gpt2_words: bool) -> Value {
    json!({"type": "ByteLevel", "add_prefix_space": false, "trim_offsets": true, "use_regex": gpt2_words})
}

fn split(words: &str) -> Value {
    json!({"type": "Split", "pattern": {"Regex": words}, "behavior": "Isolated", "invert": false})
}
