//! Turns and tools as template values, the same as `transformers` passes to a template.

use super::calls::{CallFormat, EmptyContent};
use super::python::from_json;
use crate::row::{Message, Role};
use minijinja::Value;
use serde_json::Value as Json;

/// A turn as a template value.
#[derive(Clone, Debug)]
pub struct Turn(pub(super) Value);

/// The available tools as a template value; `none` if there are none.
#[derive(Clone, Debug, Default)]
pub struct Tools(pub(super) Value);

impl From<&[Json]> for Tools {
    fn from(tools: &[Json]) -> Self {
        Self(if tools.is_empty() { Value::from(()) } else { tools.iter().map(from_json).collect() })
    }
}

impl Turn {
    /// Fields that a row does not have are omitted and not `none`, because templates print or refuse `none`.
    ///
    /// Templates use three names for the reasoning: most use `reasoning_content`, some `thinking` (gpt-oss, LFM 2.5,
    /// Ministral) or `reasoning`.
    pub(super) fn new(message: &Message, format: CallFormat) -> Self {
        let mut fields = vec![("role", Value::from(message.role.name()))];
        match format.empty_content {
            _ if !message.content.is_empty() || message.tool_calls.is_empty() => {
                fields.push(("content", Value::from(message.content.as_str())));
            }
            EmptyContent::Missing => {}
            EmptyContent::Empty => fields.push(("content", Value::from(""))),
            EmptyContent::Null => fields.push(("content", Value::from(()))),
        }
        if let Some(reasoning) = &message.reasoning {
            let names = ["reasoning_content", "thinking", "reasoning"];
            fields.extend(names.map(|name| (name, Value::from(reasoning.as_str()))));
        }
        if !message.tool_calls.is_empty() {
            let calls: Vec<Value> = message.tool_calls.iter().map(|call| from_json(&format.call(call))).collect();
            fields.push(("tool_calls", Value::from(calls)));
        }
        if message.role == Role::Tool {
            let named = [("name", &message.name), ("tool_call_id", &message.tool_call_id)];
            fields.extend(named.into_iter().filter_map(|(field, text)| Some((field, Value::from(text.as_deref()?)))));
        }
        Self(Value::from_pairs(fields))
    }
}
