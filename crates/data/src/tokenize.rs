//! Tokenizes segments and assembles samples.

mod dummy_prefix;
mod sample;

use super::error::DataError;
use super::segment::Segment;
use super::thinking;
use dummy_prefix::without_dummy_prefix;
use sample::position;
use sha2::{Digest, Sha256};
use std::ops::Range;
use std::sync::OnceLock;
use tokenizers::processors::PostProcessorWrapper;
use tokenizers::{Encoding, Tokenizer};

pub use sample::{Fitted, Sample, fit};

/// Placeholder for a preview in a rendered prompt, replaced by token ids. A Unicode noncharacter, so no text contains
/// it.
pub const SPLICE_MARK: char = '\u{FDD0}';

/// A text that was tokenized separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tokenized {
    /// The text.
    pub text: String,
    /// Its ids.
    pub ids: Vec<u32>,
    /// The byte range of each token in the text. Tokens that share a character all have the whole character in their
    /// range.
    pub ranges: Vec<Range<usize>>,
}

/// The base model's tokenizer, adapted for prompts and answers.
pub struct Encoder {
    /// Tokenizes text at the beginning of a sequence.
    start: Tokenizer,
    /// Tokenizes text within a sequence, if that makes a difference.
    inside: Option<Tokenizer>,
    /// The token to add to sequences whose text does not begin with it.
    bos: Option<(String, u32)>,
    /// The token that the tokenizer itself adds before a text.
    begin: Option<(String, u32)>,
    /// Special tokens that separate texts: text before them is tokenized as if it stood alone.
    separators: Vec<String>,
    /// The first prompt up to its second separator, with its ids. In most data sets this is the system turn of every
    /// row.
    common_start: OnceLock<Tokenized>,
    vocab_size: usize,
    sha256: String,
}

impl Encoder {
    /// Adapts the tokenizer of a model with `vocab_size` embeddings.
    ///
    /// `add_bos` adds the beginning-of-sequence token to every sequence. `stop_ids` are needed to distinguish it from
    /// an end-of-sequence token.
    ///
    /// # Errors
    /// [`DataError::Tokenizer`] when the tokenizer cannot be configured.
    pub fn new(tokenizer: &Tokenizer, vocab_size: usize, add_bos: bool, stop_ids: &[u32]) -> Result<Self, DataError> {
        let text = tokenizer.to_string(false).map_err(failed)?;
        let begin = beginning(tokenizer, stop_ids)?;
        let bos = begin.clone().filter(|_| add_bos);
        let mut start = tokenizer.clone();
        // The template contains the special tokens, and samples are neither padded nor truncated here.
        start.with_post_processor(None::<PostProcessorWrapper>).with_padding(None);
        start.with_truncation(None).map_err(failed)?;
        let inside = without_dummy_prefix(&start)?;
        let separators = separators(&start);
        Ok(Self {
            start,
            inside,
            bos,
            begin,
            separators,
            common_start: OnceLock::new(),
            vocab_size,
            sha256: hex::encode(Sha256::digest(text)),
        })
    }

    /// SHA-256 of the tokenizer's JSON.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    /// Tokenizes a text separately. LookAhead counts the tokens of previews this way.
    ///
    /// # Errors
    /// [`DataError::Tokenizer`] when the tokenizer fails.
    pub fn alone(&self, text: &str) -> Result<Tokenized, DataError> {
        let encoding = self.start.encode(text, false).map_err(failed)?;
        let ranges = encoding.get_offsets().iter().map(|&(start, end)| start..end).collect();
        Ok(Tokenized { text: text.to_owned(), ids: encoding.get_ids().to_vec(), ranges })
    }

    /// Number of tokens of a text within a sequence.
    ///
    /// # Errors
    /// [`DataError::Tokenizer`] when the tokenizer fails.
    pub fn count(&self, text: &str) -> Result<usize, DataError> {
        Ok(self.continuing(text)?.len())
    }

    /// Tokenizes a conversation.
    ///
    /// `previews` are the ids that replace the [`SPLICE_MARK`]s in the prompts, in order. Answers in `known` are not
    /// tokenized again.
    ///
    /// # Errors
    /// [`DataError::Tokenizer`] when the tokenizer fails or returns an id without an embedding; [`DataError::Template`]
    /// when the template did not render each mark exactly once.
    pub fn sample(
        &self,
        segments: &[Segment],
        previews: &[Vec<u32>],
        known: &[Tokenized],
    ) -> Result<Sample, DataError> {
        let mut sample = Sample::default();
        let (mut before, mut previews, answers) = (None, previews.iter(), segments.len() / 2);
        for (index, pair) in segments.chunks(2).enumerate() {
            let [prompt, answer] = pair else { continue };
            for (part, text) in prompt.text.split(SPLICE_MARK).enumerate() {
                if part == 0 {
                    sample.ids.extend(self.prompt(before, text)?);
                } else {
                    sample.ids.extend(previews.next().ok_or_else(not_once)?);
                    sample.ids.extend(self.following("", text)?);
                }
            }
            // No model reads what a template adds after the last answer.
            let ids = if index + 1 == answers || self.inside.is_none() {
                self.answer(&answer.text, known)?
            } else {
                self.following("", &answer.text)?
            };
            let start = sample.ids.len().max(1);
            sample.ids.extend(ids);
            if start < sample.ids.len() {
                sample.loss.push(position(start)..position(sample.ids.len()));
            }
            before = Some(answer.text.as_str());
        }
        if previews.next().is_some() {
            return Err(not_once());
        }
        self.check(&sample.ids)?;
        Ok(sample)
    }

    /// Tokenizes a plain text, with the tokenizer's own beginning and the token `end`.
    ///
    /// # Errors
    /// As [`Encoder::sample`].
    pub fn plain(&self, text: &str, end: Option<u32>) -> Result<Sample, DataError> {
        let begin = self.begin.iter().filter(|(begin, _)| !text.starts_with(begin.as_str())).map(|&(_, id)| id);
        let ids: Vec<u32> = begin.chain(self.alone(text)?.ids).chain(end).collect();
        self.check(&ids)?;
        let loss = if ids.len() > 1 { vec![1..position(ids.len())] } else { Vec::new() };
        Ok(Sample { ids, loss, weights: Vec::new() })
    }

    /// Number of tokens of an answer that end within its first `bytes` bytes.
    ///
    /// # Errors
    /// [`DataError::Tokenizer`] when the tokenizer fails.
    pub fn tokens_before(&self, answer: &str, bytes: usize) -> Result<u32, DataError> {
        if bytes == 0 {
            return Ok(0);
        }
        let encoding = self.inside().encode(answer, false).map_err(failed)?;
        Ok(position(encoding.get_offsets().iter().take_while(|(_, end)| *end <= bytes).count()))
    }

    /// The token ids of `preview` within the answer to `prompt`, without those of the thinking and of text that the
    /// template adds before the answer.
    ///
    /// # Errors
    /// [`DataError::Template`] when the template has changed the beginning of the answer.
    pub fn preview(&self, prompt: &str, answer: &str, preview: &str) -> Result<Vec<u32>, DataError> {
        let spoken = thinking::answer_start(prompt, answer).unwrap_or(0);
        let start = answer[spoken..].find(preview).map(|at| spoken + at).ok_or_else(|| {
            DataError::Template("the chat template changes the answer, so no token ids of it can be previewed".into())
        })?;
        let encoding: Encoding = self.inside().encode(answer, false).map_err(failed)?;
        let end = start + preview.len();
        let offsets = encoding.get_offsets();
        let before = offsets.iter().take_while(|(_, token_end)| *token_end <= start).count();
        let shown = offsets.iter().take_while(|(token_start, _)| *token_start < end).count();
        Ok(encoding.get_ids().get(before..shown).unwrap_or_default().to_vec())
    }

    /// Tokenizes a prompt without an answer.
    ///
    /// # Errors
    /// As [`Encoder::sample`].
    pub fn prompt_only(&self, text: &str) -> Result<Vec<u32>, DataError> {
        let ids = self.prompt(None, text)?;
        self.check(&ids)?;
        Ok(ids)
    }

    /// Tokenizes a prompt at the beginning of a sequence or after the answer `before`.
    fn prompt(&self, before: Option<&str>, text: &str) -> Result<Vec<u32>, DataError> {
        if let Some(before) = before {
            return self.following(before, text);
        }
        let bos = self.bos.iter().filter(|(bos, _)| !text.starts_with(bos.as_str())).map(|&(_, id)| id);
        let (common_start, rest) = self.common_start(text)?;
        let encoding = self.start.encode_fast(rest, false).map_err(failed)?;
        Ok(bos.chain(common_start.iter().chain(encoding.get_ids()).copied()).collect())
    }

    /// The cached ids of the prompt's beginning, if it has the usual one, and the remaining text. A separator follows,
    /// so the ids are the same as in the whole prompt; the same holds for the rest, because there is no dummy prefix.
    fn common_start<'a>(&self, text: &'a str) -> Result<(&[u32], &'a str), DataError> {
        if self.inside.is_some() {
            return Ok((&[], text));
        }
        if self.common_start.get().is_none() {
            let positions =
                self.separators.iter().flat_map(|separator| text.match_indices(separator)).map(|(at, _)| at);
            let second = positions.filter(|at| *at > 0).min().unwrap_or(0);
            let first = self.alone(&text[..second])?;
            // Another thread may have set a different beginning. Either one is useful.
            let _ = self.common_start.set(first);
        }
        let known = self.common_start.get().and_then(|known| Some((known, text.strip_prefix(&*known.text)?)));
        Ok(match known {
            Some((known, rest)) if self.starts_with_separator(rest) => (&known.ids, rest),
            _ => (&[], text),
        })
    }

    /// Whether a text begins with a separator.
    fn starts_with_separator(&self, text: &str) -> bool {
        self.separators.iter().any(|separator| text.starts_with(separator.as_str()))
    }

    /// The ids that `text` has after `before` in the whole text. Text after a special token is tokenized as a new text,
    /// which some tokenizers begin with a dummy prefix.
    fn following(&self, before: &str, text: &str) -> Result<Vec<u32>, DataError> {
        if self.inside.is_none() {
            return self.continuing(text);
        }
        let positions = self.separators.iter().filter_map(|separator| text.find(separator.as_str())).min();
        let (own, rest) = text.split_at(positions.unwrap_or(text.len()));
        let mut ids = match self.separators.iter().find(|separator| before.ends_with(separator.as_str())) {
            Some(separator) if !own.is_empty() => {
                let encoding = self.start.encode_fast([separator, own].concat(), false).map_err(failed)?;
                encoding.get_ids().iter().skip(1).copied().collect()
            }
            _ => self.continuing(own)?,
        };
        if !rest.is_empty() {
            ids.extend(self.start.encode_fast(rest, false).map_err(failed)?.get_ids());
        }
        Ok(ids)
    }

    fn continuing(&self, text: &str) -> Result<Vec<u32>, DataError> {
        Ok(self.inside().encode_fast(text, false).map_err(failed)?.get_ids().to_vec())
    }

    /// Tokenizes an answer. The ids of a known text are reused if a separator follows it.
    fn answer(&self, text: &str, known: &[Tokenized]) -> Result<Vec<u32>, DataError> {
        let prefix = known.iter().filter(|_| self.inside.is_none()).find_map(|known| {
            Some((known, text.strip_prefix(known.text.as_str()).filter(|after| self.starts_with_separator(after))?))
        });
        match prefix {
            Some((known, after)) => Ok([known.ids.as_slice(), &self.continuing(after)?].concat()),
            None => self.continuing(text),
        }
    }

    fn inside(&self) -> &Tokenizer {
        self.inside.as_ref().unwrap_or(&self.start)
    }

    fn check(&self, ids: &[u32]) -> Result<(), DataError> {
        match ids.iter().find(|&&id| id as usize >= self.vocab_size) {
            None => Ok(()),
            Some(id) => {
                let token = self.start.id_to_token(*id).unwrap_or_default();
                let size = self.vocab_size;
                Err(DataError::Tokenizer(format!(
                    "the tokenizer gives token {id} (`{token}`), but the base model has only {size} embeddings"
                )))
            }
        }
    }
}

/// Special tokens that always separate the texts around them: those that take no neighbouring spaces, do not depend on
/// their neighbours, and are not a part of another token.
fn separators(tokenizer: &Tokenizer) -> Vec<String> {
    let tokens = tokenizer.get_added_tokens_decoder();
    let within_another = |text: &str| tokens.values().filter(|other| other.content.contains(text)).count() > 1;
    tokens
        .values()
        .filter(|token| token.special && !token.normalized && !token.lstrip && !token.single_word)
        .map(|token| token.content.clone())
        .filter(|text| !text.is_empty() && !within_another(text))
        .collect()
}

fn not_once() -> DataError {
    DataError::Template(
        "the chat template renders a user turn other than once, so no token ids can be previewed in it".into(),
    )
}

fn failed(error: impl std::fmt::Display) -> DataError {
    DataError::Tokenizer(format!("the tokenizer failed: {error}"))
}

/// The token that the tokenizer itself adds at the beginning of a text, if any.
fn beginning(tokenizer: &Tokenizer, stop_ids: &[u32]) -> Result<Option<(String, u32)>, DataError> {
    let alone = tokenizer.encode("", true).map_err(failed)?;
    let first = alone.get_ids().first().copied().filter(|id| !stop_ids.contains(id));
    Ok(first.and_then(|id| Some((tokenizer.id_to_token(id)?, id))))
}
