//! Reads rows that compare two answers, as TRL, LLaMA-Factory and ms-swift write them.

use super::conversation::{self, add_system, as_context, said};
use super::fields::{Object, given, kind, missing};
use super::{Purpose, SourceSettings, shape};
use crate::row::{Message, Role, Shape};
use serde_json::Value;
use std::slice;

/// Fields with the worse answer.
pub(super) const REJECTED: &[&str] = &["rejected", "rejected_response", "rejected_messages"];

/// Two conversations that differ after their last user turn.
pub(super) struct Compared {
    /// The format of the prompt.
    pub(super) shape: Shape,
    pub(super) chosen: Vec<Message>,
    pub(super) rejected: Vec<Message>,
}

/// Reads both conversations. Errors name the field.
pub(super) fn read(row: &Object<'_>, settings: SourceSettings<'_>) -> Result<Compared, String> {
    let worse = REJECTED.iter().find(|field| given(row, field).is_some()).ok_or_else(|| missing(row, "rejected"))?;
    let (better, named) = (settings.answer_field.unwrap_or("chosen"), settings.prompt_field.is_some());
    // Without a field of its own, the chosen answer is the ordinary answer of the row.
    let purpose = if given(row, better).is_some() { Purpose::Prompts } else { Purpose::Answers };
    let (shape, mut prompt) = match shape::detect(row, settings, purpose) {
        Ok(shape) => {
            let turns = conversation::turns(row, &shape, named, purpose)?;
            (shape, turns)
        }
        Err(_) if purpose == Purpose::Answers => return Err(missing(row, better)),
        // Both answers may contain the prompt.
        Err(_) => {
            let (shape, mut system) = (shape::turns(better, "role", "content"), Vec::new());
            add_system(row, &shape, &mut system)?;
            (shape, system)
        }
    };
    if let Some(cell) = prompt.pop_if(|last| last.role == Role::User && holds_turns(&last.content)) {
        prompt.extend(turns(&cell.content.into(), &row.name_in_file("prompt"))?);
    }
    let chosen = match purpose {
        Purpose::Answers => prompt.last().filter(|last| last.role == Role::Assistant).into_iter().cloned().collect(),
        Purpose::Prompts => answer(row, better)?,
    };
    prompt.pop_if(|last| chosen.last().is_some_and(|answer| is_same(last, answer)));
    let (chosen, asked) = joined(&prompt, chosen, &row.name_in_file(better))?;
    let (rejected, also_asked) = joined(&prompt, answer(row, worse)?, &row.name_in_file(worse))?;
    if chosen[..asked] != rejected[..also_asked] {
        return Err(format!("field `{}` has another prompt than the chosen answer", row.name_in_file(worse)));
    }
    Ok(Compared { shape, chosen, rejected })
}

fn answer(row: &Object<'_>, field: &str) -> Result<Vec<Message>, String> {
    turns(row.get(field).ok_or_else(|| missing(row, field))?, &row.name_in_file(field))
}

/// The turns in a field: the text of an answer, a turn, or a list of turns.
fn turns(value: &Value, field: &str) -> Result<Vec<Message>, String> {
    match value {
        Value::Array(list) => said(list, field),
        Value::Object(_) => said(slice::from_ref(value), field),
        Value::String(text) if holds_turns(text) => match serde_json::from_str(text) {
            Ok(parsed) => turns(&parsed, field),
            Err(e) => {
                Err(format!("field `{field}` holds turns that are not valid JSON ({e}): save the rows as JSON Lines"))
            }
        },
        Value::String(text) => Ok(vec![Message::new(Role::Assistant, text)]),
        other => Err(format!("field `{field}` is {}, not a text, a turn or a list of turns", kind(other))),
    }
}

/// Whether a text is a cell of a table with turns, in JSON or as Python prints them.
fn holds_turns(text: &str) -> bool {
    let Some(turn) = text.trim_start_matches(['[', ' ', '\n']).strip_prefix('{') else { return false };
    let quoted: Vec<&str> = turn.split(['"', '\'']).collect();
    let begins = |fields: &[&str; 2]| quoted.get(1).is_some_and(|first| fields.contains(first));
    [["role", "content"], ["from", "value"]]
        .iter()
        .any(|fields| begins(fields) && fields.iter().all(|f| quoted.contains(f)))
}

fn is_same(one: &Message, other: &Message) -> bool {
    (one.role, one.content.trim()) == (other.role, other.content.trim())
}

/// The whole conversation, and the number of turns up to its last user turn. The answer may repeat the prompt.
fn joined(prompt: &[Message], answer: Vec<Message>, field: &str) -> Result<(Vec<Message>, usize), String> {
    let repeats = prompt.iter().all(|turn| turn.role == Role::System || answer.iter().any(|own| is_same(turn, own)));
    let has_system = answer.iter().any(|turn| turn.role == Role::System);
    let is_needed = |turn: &&Message| !repeats || turn.role == Role::System && !has_system;
    let mut messages: Vec<Message> = prompt.iter().filter(is_needed).cloned().collect();
    let does_not_follow = |(last, next): (&Message, &Message)| last.role == next.role || next.role == Role::System;
    let asks_again =
        answer.first().is_some_and(|next| next.role == Role::User && messages.iter().any(|own| is_same(own, next)));
    if asks_again || messages.last().zip(answer.first()).is_some_and(does_not_follow) {
        return Err(format!("field `{field}` neither repeats the prompt nor follows its last turn"));
    }
    as_context(&mut messages);
    messages.extend(answer);
    let asked = 1 + messages.iter().rposition(|message| message.role == Role::User).ok_or_else(|| {
        format!(
            "the row has no prompt: add a field `prompt`, or write `{field}` as a list of turns that begins with it"
        )
    })?;
    as_context(&mut messages[..asked]);
    if !messages.iter().any(|message| message.role == Role::Assistant && message.weight > 0.0) {
        return Err(format!("field `{field}` has no answer after the last user turn"));
    }
    Ok((messages, asked))
}
