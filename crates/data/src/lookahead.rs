//! LookAhead tuning (Liu et al., 2503.19041): rewrites training rows so that the prompt already shows the beginning of
//! the answer.
//!
//! With instruction `I`, answer `O`, connector `C` and concatenation, `real` mode turns `I` into `I + C + (first m
//! tokens of O)`; `virtual` mode turns `I` into `I + C + P` and `O` into `P + O`. The first tokens of the answer are
//! then easy to predict, so training hardly changes how the model begins its answers, which is where it refuses. If an
//! answer starts with thinking, `O` is the part after the thinking. Each row is rewritten independently and without
//! randomness; loss, model and inference prompts stay the same.

use super::error::DataError;
use super::row::{Message, Role};
use super::thinking;
use ballast_runfile::{LookAhead, LookAheadMode, PreviewLevel, ShortAnswer, Turns};
use std::ops::Range;
use unicode_segmentation::GraphemeCursor;

/// Answers with at most this many tokens count as labels rather than texts.
pub const LABEL_TOKENS: usize = 3;

/// A connector with fewer letters and digits than this may occur before an answer by chance, so it does not prove that
/// a row was rewritten.
const TELLING_CONNECTOR: usize = 8;

/// Returns the byte ranges of a text's tokens, in order and without special tokens.
///
/// Tokens that share a character all have the whole character in their range.
pub type TokenRanges<'a> = dyn Fn(&str) -> Result<Vec<Range<usize>>, DataError> + 'a;

/// A conversation after rewriting.
#[derive(Clone, Debug, PartialEq)]
pub struct Rewritten {
    /// All turns, whether changed or not.
    pub messages: Vec<Message>,
    /// The previews in user turns, in order.
    pub previews: Vec<Preview>,
    /// Reasons why answers got no preview.
    pub left_out: Vec<NoPreview>,
}

/// A preview in a user turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preview {
    /// Index of the user turn, which ends with the preview.
    pub turn: usize,
    /// Byte position in the turn where the connector begins.
    pub added: usize,
    /// Byte position in the turn where the preview begins.
    pub start: usize,
    /// Number of tokens of the original answer; not counted in virtual mode.
    pub answer_tokens: Option<usize>,
    /// Whether the answer has fewer tokens than `lookahead.tokens` (real mode).
    pub short: bool,
    /// Whether the preview is the whole answer (real mode).
    pub whole: bool,
}

/// Why an answer got no preview.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoPreview {
    /// The answer is empty.
    Empty,
    /// The answer is short and `short_answer = "skip"`.
    Short,
    /// The answer does not follow a user turn, or the conversation ends with a user turn.
    NoTurn,
}

/// Whether the settings change any rows. Real mode with 0 tokens does not.
#[must_use]
pub fn is_on(settings: &LookAhead) -> bool {
    match settings.mode {
        LookAheadMode::Off => false,
        LookAheadMode::Real => settings.tokens > 0,
        LookAheadMode::Virtual => true,
    }
}

/// The connector as inserted into prompts.
///
/// A preview at token level begins with the first token of the answer, which includes its own leading space. A space at
/// the end of the connector would be an extra token that no inference prompt has, so it is removed.
#[must_use]
pub fn connector(settings: &LookAhead) -> &str {
    match settings.preview_level {
        PreviewLevel::Text => &settings.connector,
        PreviewLevel::Token => settings.connector.trim_end_matches(' '),
    }
}

/// The prefix as previewed; at token level without a trailing space, like [`connector`].
#[must_use]
pub fn previewed_prefix(settings: &LookAhead) -> &str {
    match settings.preview_level {
        PreviewLevel::Text => &settings.prefix,
        PreviewLevel::Token => settings.prefix.trim_end_matches(' '),
    }
}

/// Rewrites a conversation in which the turns `loss_turns` bear loss.
///
/// Turns with a preview and their answers are trimmed before the rewriting, never after it.
///
/// # Errors
/// Errors of `ranges`, which is only called in real mode.
pub fn rewrite(
    messages: &[Message],
    loss_turns: &[usize],
    settings: &LookAhead,
    ranges: &TokenRanges<'_>,
) -> Result<Rewritten, DataError> {
    let mut rewritten = Rewritten { messages: messages.to_vec(), previews: Vec::new(), left_out: Vec::new() };
    if !is_on(settings) {
        return Ok(rewritten);
    }
    let chosen = match settings.turns {
        Turns::Last => &loss_turns[loss_turns.len().saturating_sub(1)..],
        Turns::All => loss_turns,
    };
    let ends_on_user = messages.last().is_some_and(|m| m.role == Role::User);
    for &answer in chosen {
        let turn = answer.checked_sub(1).filter(|&t| messages[t].role == Role::User && !ends_on_user);
        match turn {
            None => rewritten.left_out.push(NoPreview::NoTurn),
            Some(turn) => match preview(split_thinking(&messages[answer]).1, settings, ranges)? {
                Err(reason) => rewritten.left_out.push(reason),
                Ok(shown) => apply(&mut rewritten, turn, answer, settings, shown),
            },
        }
    }
    Ok(rewritten)
}

/// Splits the trimmed text of an answer into its thinking and the rest.
fn split_thinking(answer: &Message) -> (&str, &str) {
    let text = answer.content.trim();
    text.split_at(thinking::within(text).map_or(0, |(_, start)| start))
}

/// The preview of an answer.
struct PreviewText {
    text: String,
    answer_tokens: Option<usize>,
    short: bool,
    whole: bool,
}

fn preview(
    answer: &str,
    settings: &LookAhead,
    ranges: &TokenRanges<'_>,
) -> Result<Result<PreviewText, NoPreview>, DataError> {
    if answer.is_empty() {
        return Ok(Err(NoPreview::Empty));
    }
    if settings.mode == LookAheadMode::Virtual {
        let text = previewed_prefix(settings).to_owned();
        return Ok(Ok(PreviewText { text, answer_tokens: None, short: false, whole: false }));
    }
    let tokens = ranges(answer)?;
    let wanted = settings.tokens as usize;
    let short = tokens.len() < wanted;
    let shown = match settings.short_answer {
        ShortAnswer::Skip if short => return Ok(Err(NoPreview::Short)),
        ShortAnswer::Full | ShortAnswer::Skip => wanted.min(tokens.len()),
        ShortAnswer::Cap => wanted.min(tokens.len().div_ceil(2)),
    };
    let text = &answer[..preview_end(answer, &tokens, shown)];
    let whole = text.len() == answer.len();
    Ok(Ok(PreviewText { text: text.to_owned(), answer_tokens: Some(tokens.len()), short, whole }))
}

/// The byte position in the answer where a preview of `shown` tokens ends.
///
/// A token can end within a character, or within a group of characters that is displayed as one (a composed emoji, a
/// letter with its accent). The end then moves back to the previous boundary, or forward to the next one if nothing
/// would be left.
fn preview_end(answer: &str, tokens: &[Range<usize>], shown: usize) -> usize {
    if shown >= tokens.len() {
        return answer.len();
    }
    let end = shown.checked_sub(1).map_or(0, |last| tokens[last].end.min(tokens[shown].start));
    let end = answer.floor_char_boundary(end);
    let cursor = || GraphemeCursor::new(end, answer.len(), true);
    // The cursor has the whole text and never requests more.
    let back = match cursor().is_boundary(answer, 0) {
        Ok(true) => Some(end),
        _ => cursor().prev_boundary(answer, 0).ok().flatten(),
    };
    let forward = || cursor().next_boundary(answer, 0).ok().flatten().unwrap_or(answer.len());
    back.filter(|&at| at > 0).unwrap_or_else(forward)
}

fn apply(rewritten: &mut Rewritten, turn: usize, answer: usize, settings: &LookAhead, shown: PreviewText) {
    let instruction = rewritten.messages[turn].content.trim();
    let added = instruction.len();
    let start = added + connector(settings).len();
    rewritten.messages[turn].content = [instruction, connector(settings), &shown.text].concat();
    let (thought, spoken) = split_thinking(&rewritten.messages[answer]);
    rewritten.messages[answer].content = match settings.mode {
        LookAheadMode::Virtual => [thought, &settings.prefix, spoken].concat(),
        LookAheadMode::Real | LookAheadMode::Off => [thought, spoken].concat(),
    };
    let PreviewText { answer_tokens, short, whole, .. } = shown;
    rewritten.previews.push(Preview { turn, added, start, answer_tokens, short, whole });
}

/// Whether a conversation seems to be rewritten with this connector already: a user turn ends with the connector and
/// the beginning of the next answer.
#[must_use]
pub fn is_rewritten(messages: &[Message], settings: &LookAhead) -> bool {
    let connector = settings.connector.trim();
    if connector.chars().filter(|c| c.is_alphanumeric()).count() < TELLING_CONNECTOR {
        return false;
    }
    messages.windows(2).any(|pair| {
        let [user, answer] = pair else { return false };
        let shown = user.content.rsplit_once(connector).map_or("", |(_, shown)| shown.trim());
        user.role == Role::User
            && answer.role == Role::Assistant
            && !shown.is_empty()
            && split_thinking(answer).1.starts_with(shown)
    })
}
