//! Converts tool descriptions and tool calls to OpenAI's format, which chat templates expect.

use super::fields::{Object, given, kind, shorten};
use serde_json::{Map, Value, json};

/// The tools of a row, from the field `tools`, or `functions` as in OpenAI's first format.
pub(super) fn described(row: &Object<'_>) -> Result<Vec<Value>, String> {
    for field in ["tools", "functions"] {
        let tools = listed(row, field)?;
        if !tools.is_empty() {
            return tools
                .into_iter()
                .map(|tool| tool_of(tool).map_err(|e| format!("field `{}`: {e}", row.name_in_file(field))))
                .collect();
        }
    }
    Ok(Vec::new())
}

/// The tool calls in a field of a turn.
pub(super) fn calls(turn: &Object<'_>, field: &str) -> Result<Vec<Value>, String> {
    let calls = listed(turn, field)?;
    calls
        .into_iter()
        .map(|call| call_of(call).map_err(|e| format!("field `{}`: {e}", turn.name_in_file(field))))
        .collect()
}

/// The elements of a list, which may be a JSON string. A single object counts as a list of one.
fn listed(object: &Object<'_>, field: &str) -> Result<Vec<Value>, String> {
    let Some(value) = given(object, field) else { return Ok(Vec::new()) };
    let value = match value {
        Value::String(text) if text.trim().is_empty() => return Ok(Vec::new()),
        Value::String(text) => serde_json::from_str(text)
            .map_err(|e| format!("field `{}` is text that is not valid JSON: {e}", object.name_in_file(field)))?,
        other => without_nulls(other),
    };
    match value {
        Value::Array(items) => Ok(items),
        Value::Object(_) => Ok(vec![value]),
        Value::Null => Ok(Vec::new()),
        other => Err(format!("field `{}` is {}, not an array", object.name_in_file(field), kind(&other))),
    }
}

/// Completes a tool to `{"type": "function", "function": {...}}`; the function alone is accepted too.
fn tool_of(tool: Value) -> Result<Value, String> {
    match tool {
        Value::Object(tool) if tool.contains_key("function") => {
            let mut whole = Map::from_iter([("type".to_owned(), json!("function"))]);
            whole.extend(tool);
            Ok(whole.into())
        }
        Value::Object(function) if function.contains_key("name") => {
            Ok(json!({ "type": "function", "function": function }))
        }
        Value::Object(_) => Err("a tool without a `name`".into()),
        other => Err(format!("a tool is {}, not an object", kind(&other))),
    }
}

/// Converts a call to `{"type": "function", "function": {"name", "arguments"}}` with arguments as an object, and keeps
/// its `id`.
fn call_of(call: Value) -> Result<Value, String> {
    let Value::Object(mut call) = call else { return Err(format!("a call is {}, not an object", kind(&call))) };
    let id = call.remove("id").map(|id| ("id".to_owned(), id));
    let function = match call.remove("function") {
        Some(Value::Object(function)) => function,
        _ => call,
    };
    let Some(Value::String(name)) = function.get("name") else { return Err("a call without a `name`".into()) };
    let arguments = match function.get("arguments") {
        None | Some(Value::Null) => json!({}),
        Some(Value::String(text)) if text.trim().is_empty() => json!({}),
        Some(Value::String(text)) => serde_json::from_str(text)
            .map_err(|e| format!("the arguments of `{}` are text that is not valid JSON: {e}", shorten(name)))?,
        Some(other) => other.clone(),
    };
    if !arguments.is_object() {
        return Err(format!("the arguments of `{}` are {}, not an object", shorten(name), kind(&arguments)));
    }
    let rest = json!({ "type": "function", "function": { "name": name, "arguments": arguments } });
    Ok(id.into_iter().chain(rest.as_object().cloned().into_iter().flatten()).collect())
}

/// Removes null fields. In Parquet every object has the fields of all rows, with null for missing ones.
fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        Value::Object(fields) => fields
            .iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.clone(), without_nulls(value)))
            .collect(),
        other => other.clone(),
    }
}
