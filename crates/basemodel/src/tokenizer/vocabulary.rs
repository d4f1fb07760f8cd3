//! The list of tokens in a GGUF file.

use crate::Error;
use crate::gguf::Metadata;
use std::collections::HashMap;
use std::path::Path;
use tokenizers::AddedToken;
use tokenizers::models::bpe::Vocab;

/// Type of a token, with llama.cpp's numbers for `tokenizer.ggml.token_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenType {
    /// Results from merges.
    Normal = 1,
    /// Replaces text without a token.
    Unknown,
    /// Never a part of text, such as beginning, end and turn marks.
    Control,
    /// Recognized in text before it is split.
    UserDefined,
    /// Unused.
    Unused,
    /// A single byte, for text without a token.
    Byte,
}

/// Tokens with their types, ordered by id.
pub(super) struct Vocabulary<'a> {
    file: &'a Path,
    tokens: &'a [String],
    types: Vec<TokenType>,
}

impl<'a> Vocabulary<'a> {
    /// Reads and checks the list: types must be known and as many as tokens, and tokens unique.
    pub(super) fn read(metadata: &'a Metadata) -> Result<Self, Error> {
        let file = metadata.file();
        let wrong = |what: String| Error::tokenizer(file, what);
        let tokens = metadata.strings("tokenizer.ggml.tokens")?;
        let tokens = tokens.ok_or_else(|| wrong("metadata key tokenizer.ggml.tokens is missing".into()))?;
        let types = match metadata.integers("tokenizer.ggml.token_type")? {
            Some(types) => types.iter().map(|&t| token_type(t)).collect::<Option<Vec<_>>>(),
            None => Some(vec![TokenType::Normal; tokens.len()]),
        };
        let types = types.ok_or_else(|| wrong("tokenizer.ggml.token_type holds a type other than 1 to 6".into()))?;
        if types.len() != tokens.len() || tokens.is_empty() {
            return Err(wrong(format!("has {} tokens and {} token types", tokens.len(), types.len())));
        }
        let mut seen = HashMap::with_capacity(tokens.len());
        for (id, token) in tokens.iter().enumerate() {
            if let Some(first) = seen.insert(token.as_str(), id) {
                return Err(wrong(format!("tokens {first} and {id} are both {token:?}")));
            }
        }
        Ok(Self { file, tokens, types })
    }

    /// All tokens with their types, ordered by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&'a str, TokenType)> {
        self.tokens.iter().map(String::as_str).zip(self.types.iter().copied())
    }

    pub(super) fn len(&self) -> usize {
        self.tokens.len()
    }

    pub(super) fn text(&self, id: u32) -> Result<&'a str, Error> {
        let text = self.tokens.get(id as usize).map(String::as_str);
        text.ok_or_else(|| Error::tokenizer(self.file, format!("token {id} is wanted, but there are {}", self.len())))
    }

    /// The `vocab` of a BPE model. It contains every token, so that ids stay the same.
    pub(super) fn ids(&self) -> Vocab {
        self.tokens.iter().cloned().zip(0..).collect()
    }

    /// Tokens that are recognized before text is split. GGUF does not contain whether such a token includes the spaces
    /// around it; here none does.
    pub(super) fn added_tokens(&self) -> Vec<AddedToken> {
        let added = self.iter().filter_map(|(content, kind)| {
            let special = match kind {
                TokenType::Control | TokenType::Unknown => true,
                TokenType::UserDefined => false,
                TokenType::Normal | TokenType::Unused | TokenType::Byte => return None,
            };
            Some(AddedToken::from(content, special).normalized(false))
        });
        added.collect()
    }
}

fn token_type(number: i32) -> Option<TokenType> {
    Some(match number {
        1 => TokenType::Normal,
        2 => TokenType::Unknown,
        3 => TokenType::Control,
        4 => TokenType::UserDefined,
        5 => TokenType::Unused,
        6 => TokenType::Byte,
        _ => return None,
    })
}
