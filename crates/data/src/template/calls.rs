//! Formats of tool calls. `transformers` passes them on as the row has them, and templates expect different ones.

use super::python::json_text;
use crate::row::{Message, Role};
use serde_json::Value;
use std::collections::HashMap;

/// The content of an answer that only calls tools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum EmptyContent {
    /// No field.
    #[default]
    Missing,
    /// An empty text.
    Empty,
    /// `none` (DeepSeek).
    Null,
}

/// A format of tool calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CallFormat {
    pub(super) empty_content: EmptyContent,
    /// Whether arguments are text instead of an object, for templates that concatenate them with other text.
    pub(super) text: bool,
    /// Whether ids must have nine letters and digits, as in Mistral's templates.
    pub(super) short_ids: bool,
}

impl CallFormat {
    /// All formats, the most common ones first.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let empty_contents = [EmptyContent::Missing, EmptyContent::Empty, EmptyContent::Null];
        let ways = [(false, false), (true, false), (false, true), (true, true)];
        ways.into_iter().flat_map(move |(text, short_ids)| {
            empty_contents.map(|empty_content| Self { empty_content, text, short_ids })
        })
    }

    /// A call in this format.
    pub(super) fn call(self, call: &Value) -> Value {
        let mut call = call.clone();
        if self.text
            && let Some(arguments) = call.pointer_mut("/function/arguments").filter(|arguments| !arguments.is_string())
        {
            *arguments = Value::String(json_text(arguments));
        }
        call
    }

    /// Replaces ids of calls and results by ids of nine characters if this format needs them.
    pub(super) fn assign_ids(self, messages: &mut [Message]) {
        if !self.short_ids {
            return;
        }
        let fits = |id: &str| id.len() == 9 && id.bytes().all(|b| b.is_ascii_alphanumeric());
        let (mut renamed, mut unanswered, mut count) = (HashMap::new(), Vec::new(), 0_u32);
        for message in messages {
            for call in message.tool_calls.iter_mut().filter_map(Value::as_object_mut) {
                count += 1;
                let old = call.get("id").and_then(Value::as_str).unwrap_or_default().to_owned();
                let id = if fits(&old) { old.clone() } else { format!("call{count:05}") };
                call.insert("id".into(), id.as_str().into());
                unanswered.push(id.clone());
                renamed.insert(old, id);
            }
            if message.role == Role::Tool {
                let named = message.tool_call_id.as_ref().and_then(|old| renamed.get(old)).cloned();
                // Results without an id are in the order of their calls.
                let id = named.or_else(|| unanswered.first().cloned()).unwrap_or_else(|| "call00000".into());
                unanswered.retain(|other| *other != id);
                message.tool_call_id = Some(id);
            }
        }
    }
}
