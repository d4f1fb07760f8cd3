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
    let own = prompt.pop_if(|last| last.role == Role::Assistant);
    let chosen = if purpose == Purpose::Answers { Vec::from_iter(own) } else { answer(row, better)? };
    let (chosen, asked) = joined(&prompt, chosen, &row.name_in_file(better))?;
    let (rejected, also_asked) = joined(&prompt, answer(row, worse)?, &row.name_in_file(worse))?;
    if chosen[..asked] != rejected[..also_asked] {
        return Err(format!("field `{}` has another prompt than the chosen answer", row.name_in_file(worse)));
    }
    Ok(Compared { shape, chosen, rejected })
}

/// The turns of an answer: a text, a turn, or a list of turns.
fn answer(row: &Object<'_>, field: &str) -> Result<Vec<Message>, String> {
    let name = row.name_in_file(field);
    match row.get(field).ok_or_else(|| missing(row, field))? {
        Value::Array(turns) => said(turns, &name),
        turn @ Value::Object(_) => said(slice::from_ref(turn), &name),
        Value::String(text) => {
            // In tables, a list of turns is a string.
            let turns = serde_json::from_str::<Vec<Value>>(text).ok().filter(|turns| !turns.is_empty());
            let turns = turns.and_then(|turns| said(&turns, &name).ok());
            Ok(turns.unwrap_or_else(|| vec![Message::new(Role::Assistant, text)]))
        }
        other => Err(format!("field `{name}` is {}, not a text, a turn or a list of turns", kind(other))),
    }
}

/// The whole conversation, and the number of turns up to its last user turn. An answer with user turns repeats the prompt.
fn joined(prompt: &[Message], answer: Vec<Message>, field: &str) -> Result<(Vec<Message>, usize), String> {
    let has = |role| answer.iter().any(|message| message.role == role);
    let is_needed = |turn: &&Message| !has(Role::User) || turn.role == Role::System && !has(Role::System);
    let mut messages: Vec<Message> = prompt.iter().filter(is_needed).cloned().collect();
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
