//! Reads a conversation turn in any of the common formats.

use super::fields::{Object, given, kind, optional_string, shorten, string};
use super::tools;
use crate::row::{Message, Role};
use serde_json::Value;
use std::borrow::Cow;

/// Roles of ShareGPT turns that contain tool calls instead of text.
const CALLERS: &[&str] = &["function_call", "tool_call", "tool_calls"];
/// Fields with the model's thinking before the answer.
pub(super) const REASONING: &[&str] = &["reasoning_content", "thinking", "reasoning"];
/// A larger weight is more likely a score or a count.
const LARGEST_WEIGHT: f64 = 10.0;
/// Fields with a factor on the loss of an answer.
pub(super) const WEIGHTS: &[&str] = &["weight", "train", "loss_weight"];

/// Reads the turns of a list. Errors name the turn.
pub(super) fn messages(turns: &[Value], list: &str, role: &str, text: &str) -> Result<Vec<Message>, String> {
    let numbered = turns.iter().enumerate();
    numbered.map(|(index, turn)| message(turn, role, text).map_err(|e| format!("`{list}[{index}]`: {e}"))).collect()
}

fn message(value: &Value, role: &str, text: &str) -> Result<Message, String> {
    let Value::Object(turn) = value else {
        return Err(format!("the turn is {}, not an object", kind(value)));
    };
    let turn = &if turn.contains_key(role) && (turn.contains_key(text) || given(turn, "tool_calls").is_some()) {
        Object::unchanged(turn)
    } else {
        Object::with_small_letters(Cow::Borrowed(turn), [None; 2])
    };
    let name = string(turn, role)?;
    let calls_only = CALLERS.iter().any(|caller| name.trim().eq_ignore_ascii_case(caller));
    let speaker = if calls_only { Some(Role::Assistant) } else { Role::from_name(name) };
    let speaker = speaker.ok_or_else(|| {
        let (field, name) = (turn.name_in_file(role), shorten(name));
        format!(
            "field `{field}` is `{name}`; known are system, developer, user, human, assistant, gpt, model, tool, function, \
             observation and function_call"
        )
    })?;
    let mut message = Message::new(speaker, "");
    message.reasoning = reasoning(turn)?;
    message.weight = weight(turn)?;
    if calls_only {
        message.tool_calls = tools::calls(turn, text)?;
        return Ok(message);
    }
    message.tool_calls = tools::calls(turn, "tool_calls")?;
    if message.tool_calls.is_empty() {
        message.tool_calls = tools::calls(turn, "function_call")?;
    }
    let may_be_silent = !message.tool_calls.is_empty() || message.reasoning.is_some();
    message.content = match turn.get(text) {
        Some(Value::Array(parts)) => {
            text_parts(parts).map_err(|e| format!("field `{}`: {e}", turn.name_in_file(text)))?
        }
        None | Some(Value::Null) if may_be_silent => String::new(),
        _ => string(turn, text)?.to_owned(),
    };
    if speaker == Role::Tool {
        let detail = |field| optional_string(turn, field).map(|text| (!text.is_empty()).then(|| text.to_owned()));
        (message.name, message.tool_call_id) = (detail("name")?, detail("tool_call_id")?);
    }
    Ok(message)
}

fn reasoning(turn: &Object<'_>) -> Result<Option<String>, String> {
    for field in REASONING {
        let text = optional_string(turn, field)?;
        if !text.is_empty() {
            return Ok(Some(text.to_owned()));
        }
    }
    Ok(None)
}

/// The product of all weights of the turn.
fn weight(turn: &Object<'_>) -> Result<f32, String> {
    let of_field = |field: &&str| match given(turn, field) {
        None => Ok(1.0),
        Some(Value::Bool(learned)) => Ok(f32::from(*learned)),
        Some(value) => match value.as_f64() {
            Some(weight @ 0.0..=LARGEST_WEIGHT) => Ok(weight as f32),
            _ => {
                let (field, value) = (turn.name_in_file(field), shorten(&value.to_string()));
                Err(format!(
                    "field `{field}` is {value}; a weight is true, false, or a number from 0 to {LARGEST_WEIGHT}"
                ))
            }
        },
    };
    WEIGHTS.iter().map(of_field).product()
}

/// The text of OpenAI's list of content parts, if all parts are text.
fn text_parts(parts: &[Value]) -> Result<String, String> {
    let part_text = |part: &Value| match (part.get("type").and_then(Value::as_str), part.get("text")) {
        (Some("text"), Some(Value::String(text))) => Ok(text.clone()),
        (Some(other), _) if other != "text" => {
            Err(format!("a part of type `{}`; only text is supported", shorten(other)))
        }
        _ => Err("a part that is not {\"type\": \"text\", \"text\": ...}".to_owned()),
    };
    parts.iter().map(part_text).collect()
}
