//! SentencePiece BPE with byte fallback (`tokenizer.ggml.model` is `llama`).
//!
//! SentencePiece has a score per piece instead of a list of merges. Joining the two neighbours with the highest
//! resulting score is the same as applying merges in the order of decreasing scores.

use super::Parts;
use super::vocabulary::{TokenType, Vocabulary};
use crate::Error;
use crate::gguf::Metadata;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::HashMap;
use tokenizers::models::bpe::{BpeBuilder, Merges};

/// SentencePiece's character for a space.
const BLANK: &str = "\u{2581}";
/// Maximum length in bytes of a piece whose merges are searched, which takes quadratic time. By default SentencePiece
/// makes no pieces longer than 16 characters.
const MAX_PIECE: usize = 256;

/// The tokenizer for this vocabulary.
pub(super) fn parts(metadata: &Metadata, vocabulary: &Vocabulary<'_>) -> Result<Parts, Error> {
    let file = metadata.file();
    let unsupported = |what: &str| Err(Error::unsupported(file.display().to_string(), what));
    if metadata.contains("tokenizer.ggml.precompiled_charsmap") {
        return unsupported("tokenizer.ggml.precompiled_charsmap (SentencePiece normalization)");
    }
    if metadata.flag("tokenizer.ggml.remove_extra_whitespaces")? == Some(true) {
        return unsupported("tokenizer.ggml.remove_extra_whitespaces");
    }
    let prefix = metadata.flag("tokenizer.ggml.add_space_prefix")?.unwrap_or(true);
    let unknown = vocabulary.iter().find(|&(_, kind)| kind == TokenType::Unknown).map(|(text, _)| text);
    let bytes = vocabulary.iter().filter(|&(_, kind)| kind == TokenType::Byte).count();
    if unknown.is_none() && bytes < 256 {
        return Err(Error::tokenizer(file, "has neither an unknown token nor one for each byte"));
    }

    let blanks = json!({"type": "Replace", "pattern": {"String": " "}, "content": BLANK});
    let mut normalizers = vec![blanks];
    let mut decoders = vec![
        json!({"type": "Replace", "pattern": {"String": BLANK}, "content": " "}),
        json!({"type": "ByteFallback"}),
        json!({"type": "Fuse"}),
    ];
    if prefix {
        normalizers.insert(0, json!({"type": "Prepend", "prepend": BLANK}));
        decoders.push(json!({"type": "Strip", "content": " ", "start": 1, "stop": 0}));
    }
    let mut model = BpeBuilder::new().fuse_unk(true).byte_fallback(true);
    if let Some(unknown) = unknown {
        model = model.unk_token(unknown.to_owned());
    }
    Ok(Parts {
        normalizer: json!({"type": "Sequence", "normalizers": normalizers}),
        pre_tokenizer: Value::Null,
        decoder: json!({"type": "Sequence", "decoders": decoders}),
        model: model.vocab_and_merges(vocabulary.ids(), merges(metadata, vocabulary)?),
        begins: true,
    })
}

/// All ways to join two pieces into a third, by decreasing score.
fn merges(metadata: &Metadata, vocabulary: &Vocabulary<'_>) -> Result<Merges, Error> {
    let file = metadata.file();
    let scores = metadata.numbers("tokenizer.ggml.scores")?;
    let scores = scores.ok_or_else(|| Error::tokenizer(file, "metadata key tokenizer.ggml.scores is missing"))?;
    if scores.len() != vocabulary.len() || scores.iter().any(|s| s.is_nan()) {
        return Err(Error::tokenizer(file, "tokenizer.ggml.scores does not hold one number for each token"));
    }
    // Control tokens and bytes never result from merging.
    let joinable = |kind| matches!(kind, TokenType::Normal | TokenType::UserDefined);
    let pieces = vocabulary.iter().zip(scores).zip(0u32..).filter(|(((_, kind), _), _)| joinable(*kind));
    let pieces: HashMap<&str, (f32, u32)> = pieces.map(|(((text, _), &score), id)| (text, (score, id))).collect();

    let mut found = Vec::new();
    for (&piece, &(score, id)) in &pieces {
        if piece.len() > MAX_PIECE {
            let length = piece.len();
            return Err(Error::tokenizer(
                file,
                format!("has a piece of {length} bytes; at most {MAX_PIECE} are allowed"),
            ));
        }
        for (cut, _) in piece.char_indices().skip(1) {
            let (left, right) = piece.split_at(cut);
            if let (Some(&(_, l)), Some(&(_, r))) = (pieces.get(left), pieces.get(right)) {
                // Equal scores are ordered like in the Hugging Face converter: longer halves first, then lower ids.
                let lengths = (left.chars().count(), right.chars().count());
                found.push((score, (Reverse(lengths), id, l, r), (left, right)));
            }
        }
    }
    found.sort_unstable_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    Ok(found.into_iter().map(|(_, _, (left, right))| (left.to_owned(), right.to_owned())).collect())
}
