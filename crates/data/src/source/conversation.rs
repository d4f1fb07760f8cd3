//! Converts a row of a known format to a conversation. Errors name the field.

use super::fields::{Object, given, kind, missing, optional_string, string};
use super::shape::turn_fields;
use super::{Purpose, tools, turn};
use crate::row::{Message, Role, Shape};
use serde_json::Value;
use std::borrow::Cow;

/// The content of a row.
pub(super) struct Conversation {
    pub(super) messages: Vec<Message>,
    pub(super) tools: Vec<Value>,
}

/// Reads a row. If the run file names the fields (`named`), all others are ignored.
pub(super) fn read(row: &Object<'_>, shape: &Shape, named: bool, purpose: Purpose) -> Result<Conversation, String> {
    let mut messages = turns(row, shape, named, purpose)?;
    if matches!(shape, Shape::Text { .. }) {
        return Ok(Conversation { messages, tools: Vec::new() });
    }
    let first_user = messages.iter().position(|m| m.role == Role::User).ok_or("the conversation has no user turn")?;
    match purpose {
        Purpose::Answers => {
            let last_answer = messages.iter().rposition(|m| m.role == Role::Assistant);
            if last_answer.is_none_or(|answer| answer < first_user) {
                return Err("the conversation has no assistant turn after a user turn".into());
            }
        }
        Purpose::Prompts => {
            let end = messages.iter().rposition(|m| m.role == Role::User).map_or(0, |last| last + 1);
            messages.truncate(end);
        }
    }
    let tools = if named { Vec::new() } else { tools::described(row)? };
    Ok(Conversation { messages, tools })
}

/// Reads all turns of a row, without checking their order.
pub(super) fn turns(row: &Object<'_>, shape: &Shape, named: bool, purpose: Purpose) -> Result<Vec<Message>, String> {
    let mut messages = match shape {
        Shape::Turns { list, role, text } => turn::messages(&array(row, list)?, &row.name_in_file(list), role, text)?,
        Shape::Alpaca => exchange(row, "instruction", &["input"], "output", purpose)?,
        Shape::Pair { prompt, answer } => exchange(row, prompt, subjects(shape, named), answer, purpose)?,
        Shape::Text { field } => {
            let speaker = if purpose == Purpose::Prompts { Role::User } else { Role::Assistant };
            return Ok(vec![Message::new(speaker, string(row, field)?)]);
        }
    };
    if !named {
        if !matches!(shape, Shape::Turns { .. }) {
            messages.splice(0..0, history(row)?);
        }
        add_system(row, shape, &mut messages)?;
    }
    Ok(messages)
}

/// Makes these turns context: their answers are not trained.
pub(super) fn as_context(messages: &mut [Message]) {
    messages.iter_mut().filter(|message| message.role == Role::Assistant).for_each(|answer| answer.weight = 0.0);
}

/// Fields with additional text for the question. Rows with `prompt` and `completion` have none.
pub(super) fn subjects(shape: &Shape, named: bool) -> &'static [&'static str] {
    match shape {
        Shape::Alpaca => &["input"],
        Shape::Pair { prompt, .. } if !named && prompt == "input" => &["context"],
        Shape::Pair { prompt, .. } if !named && prompt != "prompt" => &["input", "context"],
        _ => &[],
    }
}

/// Fields with a system prompt outside of the turns.
pub(super) fn systems(shape: &Shape) -> &'static [&'static str] {
    match shape {
        Shape::Pair { prompt, .. } if prompt != "prompt" => &["system", "system_prompt"],
        Shape::Text { .. } => &[],
        _ => &["system"],
    }
}

/// Reads question and answer, each a text or a list of turns.
fn exchange(
    row: &Object<'_>,
    prompt: &str,
    subjects: &[&str],
    answer: &str,
    purpose: Purpose,
) -> Result<Vec<Message>, String> {
    let mut messages = match given(row, prompt) {
        Some(Value::Array(turns)) => said(turns, &row.name_in_file(prompt))?,
        _ => vec![Message::new(Role::User, string(row, prompt)?)],
    };
    as_context(&mut messages);
    for subject in subjects {
        let subject = optional_string(row, subject)?;
        if let Some(question) = messages.last_mut().filter(|_| !subject.is_empty()) {
            question.content = format!("{}\n{subject}", question.content);
        }
    }
    if purpose == Purpose::Answers {
        messages.extend(reply(row, answer, &messages)?);
    }
    Ok(messages)
}

/// Reads the answer, a text or a list of turns. In some data sets it repeats the question.
fn reply(row: &Object<'_>, answer: &str, question: &[Message]) -> Result<Vec<Message>, String> {
    let Some(Value::Array(turns)) = given(row, answer) else {
        return Ok(vec![Message::new(Role::Assistant, string(row, answer)?)]);
    };
    let field = row.name_in_file(answer);
    let mut reply = said(turns, &field)?;
    let is_same = |(one, other): (&Message, &Message)| (one.role, &one.content) == (other.role, &other.content);
    if reply.len() > question.len() && question.iter().zip(&reply).all(is_same) {
        reply.drain(..question.len());
    } else if reply.first().is_some_and(|first| first.role == Role::User) {
        return Err(format!("field `{field}` begins with a user turn that is not the question's"));
    }
    Ok(reply)
}

pub(super) fn said(turns: &[Value], field: &str) -> Result<Vec<Message>, String> {
    let (role, text) = turn_fields(turns.first());
    turn::messages(turns, field, role, text)
}

/// Reads earlier turns: pairs of question and answer, or turns.
fn history(row: &Object<'_>) -> Result<Vec<Message>, String> {
    if given(row, "history").is_none() {
        return Ok(Vec::new());
    }
    let earlier = array(row, "history")?;
    let field = row.name_in_file("history");
    if earlier.iter().any(Value::is_object) {
        return said(&earlier, &field);
    }
    let mut messages = Vec::new();
    for (index, pair) in earlier.iter().enumerate() {
        match pair.as_array().map(Vec::as_slice) {
            Some([Value::String(question), Value::String(answer)]) => {
                messages.push(Message::new(Role::User, question));
                messages.push(Message::new(Role::Assistant, answer));
            }
            _ => return Err(format!("`{field}[{index}]` is not a question and its answer, two strings")),
        }
    }
    Ok(messages)
}

/// Adds a system prompt that the row has in a field outside of the turns.
pub(super) fn add_system(row: &Object<'_>, shape: &Shape, messages: &mut Vec<Message>) -> Result<(), String> {
    for field in systems(shape) {
        let system = optional_string(row, field)?;
        if system.is_empty() {
            continue;
        }
        match messages.iter().find(|m| m.role == Role::System) {
            Some(turn) if turn.content != system => {
                return Err(format!("field `{}` is not what the system turn says", row.name_in_file(field)));
            }
            Some(_) => {}
            None => messages.insert(0, Message::new(Role::System, system)),
        }
    }
    Ok(())
}

/// Reads a list of turns. In tables it is a string.
fn array<'a>(row: &'a Object<'_>, list: &str) -> Result<Cow<'a, [Value]>, String> {
    match row.get(list) {
        Some(Value::Array(turns)) => Ok(turns.into()),
        Some(Value::String(text)) if text.trim_start().starts_with('[') => serde_json::from_str::<Vec<Value>>(text)
            .map(Cow::from)
            .map_err(|e| format!("field `{}` is text that is not a valid JSON array: {e}", row.name_in_file(list))),
        Some(other) => Err(format!("field `{}` is {}, not an array", row.name_in_file(list), kind(other))),
        None => Err(missing(row, list)),
    }
}
