//! Splits a rendered conversation into prompts and answers.

use super::error::DataError;
use super::remark::{self, Remark};
use super::row::Message;
use super::template::{ChatTemplate, Tools, Turn};
use super::thinking;
use serde_json::Value;

/// A part of a rendered conversation that is tokenized separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The text.
    pub text: String,
    /// Whether its tokens bear loss: true for an answer with everything that the template adds to its turn.
    pub loss: bool,
}

/// Marks the end of the turn before an answer, to find it in the rendered text. A Unicode noncharacter, so no text
/// contains it.
const BEFORE: char = '\u{FDD1}';
/// Placeholder for an answer.
const ANSWER: &str = "\u{FDD2}";

/// A conversation as it is trained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Texts {
    /// Alternating prompts and answers. Each text ends with an answer that bears loss.
    pub texts: Vec<Vec<Segment>>,
    /// What the template does not show of the row, sorted and without duplicates.
    pub remarks: Vec<Remark>,
}

/// Splits a conversation into prompts and answers, up to the last answer that bears loss.
///
/// A prompt is what the template renders for the turns before an answer, plus the header of the answer: exactly what
/// the model receives at inference. The answer is what the template adds when the answer's turn is rendered too.
/// Because the boundary does not depend on the answer, training and inference have the same prompt tokens.
///
/// All answers are in one text if each prompt begins with the previous prompt and answer. Some templates render earlier
/// turns differently later on, for example without their thinking; these need one text per answer.
///
/// # Errors
/// [`DataError::Template`] when the template refuses the conversation, does not show a tool call in a trained answer,
/// or renders a text in which prompt and answer cannot be separated.
pub fn segments(
    template: &ChatTemplate,
    messages: &[Message],
    tools: &[Value],
    loss_turns: &[usize],
) -> Result<Texts, DataError> {
    let messages = &*template.completed(messages);
    let turns: Vec<Turn> = messages.iter().map(|message| template.turn(message)).collect();
    let conversation = Conversation { template, messages, turns, tools: Tools::from(tools) };
    let Texts { mut texts, mut remarks } = Texts::default();
    let mut done = String::new();
    for &answer in loss_turns {
        let prompt = template.render(&conversation.turns[..answer], &conversation.tools, true)?;
        let text = conversation.answer(answer, &prompt)?;
        let thought = thinking_of(&messages[answer]).map(|thought| is_shown(thought, &messages[answer], &text));
        remarks.extend(remark::on_answer(&messages[answer], thought, &prompt, &text)?);
        if Some(&answer) == loss_turns.last() {
            remarks.extend(remark::on_prompt(&messages[..answer], tools, &prompt));
        }
        let added = prompt.strip_prefix(done.as_str()).filter(|_| !texts.is_empty());
        let pair = [
            Segment { text: added.unwrap_or(&prompt).to_owned(), loss: false },
            Segment { text: text.clone(), loss: true },
        ];
        match texts.last_mut().filter(|_| added.is_some()) {
            Some(last) => last.extend(pair),
            None => texts.push(pair.into()),
        }
        done = prompt + &text;
    }
    remarks.sort_unstable();
    remarks.dedup();
    Ok(Texts { texts, remarks })
}

/// The conversation being split.
struct Conversation<'a> {
    template: &'a ChatTemplate,
    messages: &'a [Message],
    turns: Vec<Turn>,
    tools: Tools,
}

impl Conversation<'_> {
    /// The text of the turn `answer` after this prompt: its thinking, if there is any, and what the template renders.
    fn answer(&self, answer: usize, prompt: &str) -> Result<String, DataError> {
        let message = &self.messages[answer];
        let thought = thinking_of(message);
        let whole = self.template.render(&self.turns[..=answer], &self.tools, false)?;
        let is_over = thinking::is_over(prompt);
        let shown = |text: &String| thought.is_none_or(|thought| !is_over && is_shown(thought, message, text));
        let text = match whole.strip_prefix(prompt) {
            Some(text) => text.to_owned(),
            None => match self.behind_header(answer, message)?.filter(shown) {
                Some(text) => text,
                // The template shows the thinking in a place that this prompt does not have, or not at all.
                None => self
                    .behind_header(answer, &without_thinking(message))?
                    .ok_or_else(|| self.inseparable(prompt, &whole))?,
            },
        };
        let missing = thought.filter(|thought| !is_shown(thought, message, &text));
        Ok(match (thinking::opened(prompt), missing) {
            (Some((_, close)), _) if !text.contains(close) => {
                [missing.unwrap_or_default(), &ending(close, prompt), &text].concat()
            }
            (Some((_, close)), Some(thought)) if text.trim_start().starts_with(close) => [thought, &text].concat(),
            (None, Some(thought)) => match self.template.thinking() {
                // Some templates remove the thinking from all answers, as they do with earlier answers at inference.
                Some((open, close)) if !text.contains(close) && !is_over => {
                    [open, "\n", thought, "\n", close, "\n\n", &text].concat()
                }
                _ => text,
            },
            _ => text,
        })
    }

    /// What the template renders for an answer after the header that prompt and answer share; `None` when they share
    /// none.
    ///
    /// The template may render earlier turns differently once the answer follows. So the header is searched after a
    /// mark at the end of the turn before the answer.
    fn behind_header(&self, answer: usize, message: &Message) -> Result<Option<String>, DataError> {
        let Some(last) = answer.checked_sub(1) else { return Ok(None) };
        let mut before = self.messages[last].clone();
        before.content.push(BEFORE);
        let mut turns = [&self.turns[..last], &[self.template.turn(&before)]].concat();
        let behind = |text: String| text.rsplit_once(BEFORE).map(|(_, behind)| behind.to_owned());
        let header = behind(self.template.render(&turns, &self.tools, true)?);
        turns.push(self.template.turn(&Message::new(message.role, ANSWER)));
        let any = behind(self.template.render(&turns, &self.tools, false)?);
        turns.pop();
        turns.push(self.template.turn(message));
        let whole = behind(self.template.render(&turns, &self.tools, false)?);
        let (Some(header), Some(any), Some(whole)) = (header, any, whole) else { return Ok(None) };
        let Some((before_answer, _)) = any.split_once(ANSWER) else { return Ok(None) };
        let shared = shared(&header, before_answer);
        let text = whole.strip_prefix(header.as_str()).or_else(|| whole.strip_prefix(shared));
        Ok(text.map(str::to_owned))
    }

    fn inseparable(&self, prompt: &str, whole: &str) -> DataError {
        let same = whole.chars().zip(prompt.chars()).take_while(|(a, b)| a == b).count();
        let at = |text: &str| text.chars().skip(same).take(30).collect::<String>();
        DataError::Template(format!(
            "{} renders the turns before an answer differently once the answer follows (from character {same}: {:?}, then \
             {:?}), so prompt and answer cannot be told apart; choose another data.template",
            self.template.name(),
            at(prompt),
            at(whole)
        ))
    }
}

/// The thinking of an answer, from its own field or from the text.
fn thinking_of(message: &Message) -> Option<&str> {
    let within = || thinking::within(&message.content).map(|(thought, _)| thought);
    message.reasoning.as_deref().or_else(within).map(str::trim).filter(|thought| !thought.is_empty())
}

/// Whether a rendered answer shows its thinking, and not only the same words in the rest of the answer.
fn is_shown(thought: &str, message: &Message, text: &str) -> bool {
    text.matches(thought).count() > without_thinking(message).content.matches(thought).count()
}

/// The answer without its thinking.
fn without_thinking(message: &Message) -> Message {
    let start = thinking::within(&message.content).map_or(0, |(_, start)| start);
    Message { reasoning: None, content: message.content[start..].to_owned(), ..message.clone() }
}

/// The text that closes the thinking opened by a prompt.
fn ending(close: &str, prompt: &str) -> String {
    if prompt.ends_with('\n') { format!("\n{close}\n\n") } else { close.to_owned() }
}

/// The common beginning of two headers, without an incomplete tag at its end.
fn shared<'a>(header: &'a str, other: &str) -> &'a str {
    let same = header.char_indices().zip(other.chars()).find(|((_, a), b)| a != b).map(|((at, _), _)| at);
    let end = same.unwrap_or(header.len().min(other.len()));
    let common = &header[..end];
    match (common.rfind(['<', '[']), common.rfind(['>', ']'])) {
        (Some(begun), ended) if ended.is_none_or(|ended| ended < begun) => &header[..begun],
        _ => common,
    }
}
