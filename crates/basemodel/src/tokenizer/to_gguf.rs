//! Describes a tokenizer as GGUF metadata.
//!
//! GGUF cannot say how text is split into words; it names one of the ways that llama.cpp has. So each way is tried: the tokenizer is built
//! again from the metadata, and must treat [`SAMPLE`] as the original does.

use super::from_gguf;
use super::vocabulary::TokenType;
use crate::gguf::{Array, Fields, Metadata, Value};
use crate::{Error, SpecialTokens, contain};
use serde::Deserialize;
use std::collections::HashMap;
use std::path::Path;
use tokenizers::Tokenizer;

/// Text that all known ways split differently.
const SAMPLE: &str = "Hello, World! I'LL say it's 1234567 or 3.14 (camelCase_name/path).\n\n\tif x:\r\n    $y  = \"caf\u{e9}\" \u{4eca}\u{65e5} \u{1f642}...\n";

/// The model of a `tokenizer.json`, if it is BPE.
#[derive(Deserialize)]
struct Bpe {
    merges: Vec<(String, String)>,
    unk_token: Option<String>,
    byte_fallback: bool,
    ignore_merges: bool,
}

/// The metadata of the tokenizer in `file`, for an embedding table of `rows` rows.
pub(crate) fn to_gguf(
    tokenizer: &Tokenizer,
    rows: usize,
    special: &SpecialTokens,
    stop_ids: &[u32],
    file: &Path,
) -> Result<Fields, Error> {
    let unsupported = |what| Error::unsupported(file.display().to_string(), format!("writing {what} as GGUF"));
    let bpe = contain(|| {
        serde_json::to_value(tokenizer.get_model()).and_then(serde_json::from_value::<Bpe>).map_err(|e| e.to_string())
    });
    let bpe = bpe.map_err(|_| unsupported("a tokenizer other than BPE"))?;
    let encode = |tokenizer: &Tokenizer, framed| {
        contain(|| tokenizer.encode(SAMPLE, framed).map_err(|e| e.to_string())).map_err(|e| Error::tokenizer(file, e))
    };
    let (bare, framed) = (encode(tokenizer, false)?, encode(tokenizer, true)?);
    let mut fields = vocabulary(tokenizer, &bpe, rows);
    let begin = framed.get_ids().first().filter(|&id| Some(id) != bare.get_ids().first()).copied();
    fields.push(("add_bos_token", Value::Bool(begin.is_some())));
    fields.push(("add_eos_token", Value::Bool(framed.get_ids().last() != bare.get_ids().last())));

    let id = |text: &Option<String>| tokenizer.token_to_id(text.as_ref()?).filter(|&id| (id as usize) < rows);
    let end = id(&special.eos).or(stop_ids.first().copied());
    let mut other_ends = stop_ids.iter().copied().filter(|&id| Some(id) != end);
    let ids = [
        // Without one, llama.cpp would take token 11.
        ("bos_token_id", begin.or(id(&special.bos)).or(end)),
        ("eos_token_id", end),
        ("eot_token_id", other_ends.next_back()),
        ("eom_token_id", other_ends.next_back()),
        ("unknown_token_id", id(&bpe.unk_token)),
    ];
    fields.extend(ids.into_iter().filter_map(|(key, id)| Some((key, Value::Unsigned(id?.into())))));

    for way in ways_to_split(&bpe) {
        let all = || fields.iter().chain([&way]).map(|(key, value)| (format!("tokenizer.ggml.{key}"), value.clone()));
        let again = encode(&from_gguf(&Metadata::new(file, all().collect()))?, true)?;
        // SentencePiece has no words.
        if again.get_ids() == framed.get_ids() && (bpe.byte_fallback || again.get_word_ids() == framed.get_word_ids()) {
            return Ok(all().collect());
        }
    }
    Err(unsupported("a tokenizer that splits text in this way"))
}

fn ways_to_split(bpe: &Bpe) -> Vec<(&'static str, Value)> {
    let named = |name: &str| ("pre", Value::String(name.into()));
    if bpe.byte_fallback {
        [true, false].map(|prefix| ("add_space_prefix", Value::Bool(prefix))).into()
    } else if bpe.ignore_merges {
        vec![named("llama-bpe")]
    } else {
        ["qwen2", "dbrx", "smollm", "gpt-2"].map(named).into()
    }
}

/// Tokens, their types, and how they are merged.
fn vocabulary(tokenizer: &Tokenizer, bpe: &Bpe, rows: usize) -> Vec<(&'static str, Value)> {
    let added = tokenizer.get_added_tokens_decoder();
    let token = |id: u32| {
        let Some(text) = added.get(&id).map(|token| token.content.clone()).or_else(|| tokenizer.id_to_token(id)) else {
            return (format!("[PAD{id}]"), TokenType::Unused as i32);
        };
        let kind = match added.get(&id) {
            _ if bpe.unk_token.as_ref() == Some(&text) => TokenType::Unknown,
            Some(token) if token.special => TokenType::Control,
            Some(_) => TokenType::UserDefined,
            None if bpe.byte_fallback && text.len() == "<0x00>".len() && text.starts_with("<0x") => TokenType::Byte,
            None => TokenType::Normal,
        };
        (text, kind as i32)
    };
    let (tokens, types): (Vec<_>, Vec<_>) = (0..).take(rows).map(token).unzip();
    let (model, key, merging) = if bpe.byte_fallback {
        ("llama", "scores", Array::F32(scores(&tokens, &bpe.merges)))
    } else {
        ("gpt2", "merges", Array::Strings(bpe.merges.iter().map(|(left, right)| format!("{left} {right}")).collect()))
    };
    vec![
        ("model", Value::String(model.into())),
        ("tokens", Value::Array(Array::Strings(tokens))),
        ("token_type", Value::Array(Array::I32(types))),
        (key, Value::Array(merging)),
    ]
}

/// SentencePiece makes the token with the highest score first: minus the number of the first merge that gives it.
fn scores(tokens: &[String], merges: &[(String, String)]) -> Vec<f32> {
    let made = merges.iter().enumerate().rev().map(|(number, (left, right))| (format!("{left}{right}"), number));
    let first: HashMap<String, usize> = made.collect();
    tokens.iter().map(|token| -(first.get(token).copied().unwrap_or(merges.len()) as f32)).collect()
}
