//! Turns the token ids of answers into text for people.

use super::thinking;
use std::collections::HashSet;
use std::sync::Arc;
use tokenizers::Tokenizer;

/// Returns a function that decodes token ids, without special tokens except the tags of thinking.
pub fn shown_text(tokenizer: Arc<Tokenizer>) -> impl Fn(&[u32]) -> String + Send + Sync + 'static {
    let added = tokenizer.get_added_tokens_decoder().into_iter();
    let hidden: HashSet<u32> =
        added.filter(|(_, token)| token.special && !thinking::is_tag(&token.content)).map(|(id, _)| id).collect();
    move |ids| {
        let shown: Vec<u32> = ids.iter().copied().filter(|id| !hidden.contains(id)).collect();
        tokenizer.decode(&shown, false).unwrap_or_else(|e| format!("[cannot be decoded: {e}]"))
    }
}
