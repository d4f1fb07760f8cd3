//! Removes the space that some tokenizers add before a text.

use super::failed;
use crate::error::DataError;
use tokenizers::Tokenizer;
use tokenizers::normalizers::{NormalizerWrapper, Sequence};
use tokenizers::pre_tokenizers::PreTokenizerWrapper;
use tokenizers::pre_tokenizers::metaspace::PrependScheme;

/// The tokenizer for text within a sequence: without the space (dummy prefix) that SentencePiece and some byte-level
/// tokenizers put before a text. `None` when there is no such space.
pub(super) fn without_dummy_prefix(tokenizer: &Tokenizer) -> Result<Option<Tokenizer>, DataError> {
    let normalizer = tokenizer.get_normalizer();
    let mut pre_tokenizer = tokenizer.get_pre_tokenizer().cloned();
    pre_tokenizer.iter_mut().for_each(drop_prefix_space);
    if !normalizer.is_some_and(prepends) && pre_tokenizer.as_ref() == tokenizer.get_pre_tokenizer() {
        return Ok(None);
    }
    let mut inside = tokenizer.clone();
    inside.with_normalizer(normalizer.and_then(without_prepend)).map_err(failed)?;
    inside.with_pre_tokenizer(pre_tokenizer);
    Ok(Some(inside))
}

/// Whether a normalizer contains `Prepend`: Llama 2 adds the space this way.
fn prepends(normalizer: &NormalizerWrapper) -> bool {
    match normalizer {
        NormalizerWrapper::Prepend(_) => true,
        NormalizerWrapper::Sequence(parts) => parts.as_ref().iter().any(prepends),
        _ => false,
    }
}

fn without_prepend(normalizer: &NormalizerWrapper) -> Option<NormalizerWrapper> {
    match normalizer {
        NormalizerWrapper::Prepend(_) => None,
        NormalizerWrapper::Sequence(parts) => {
            Some(Sequence::new(parts.as_ref().iter().filter_map(without_prepend).collect()).into())
        }
        other => Some(other.clone()),
    }
}

/// Configures `Metaspace` and `ByteLevel`, the other ways to add the space, not to add it.
fn drop_prefix_space(pre_tokenizer: &mut PreTokenizerWrapper) {
    match pre_tokenizer {
        PreTokenizerWrapper::Metaspace(metaspace) => metaspace.prepend_scheme = PrependScheme::Never,
        PreTokenizerWrapper::ByteLevel(byte_level) => byte_level.add_prefix_space = false,
        PreTokenizerWrapper::Sequence(parts) => parts.as_mut().iter_mut().for_each(drop_prefix_space),
        _ => {}
    }
}
