//! Reads fields of a row or turn, with error messages.

use serde_json::{Map, Value};
use std::borrow::Cow;
use std::ops::Deref;

/// The fields of a row or turn, with names in lower case. Messages show the names as they stand in the file.
#[derive(Clone, Debug)]
pub struct Object<'a> {
    fields: Cow<'a, Map<String, Value>>,
    /// The names that were changed: in lower case, and in the file.
    renamed: Vec<(String, String)>,
}

impl Deref for Object<'_> {
    type Target = Map<String, Value>;

    fn deref(&self) -> &Self::Target {
        &self.fields
    }
}

impl<'a> Object<'a> {
    /// The fields under the names that they have.
    pub(super) fn unchanged(fields: &'a Map<String, Value>) -> Self {
        Self { fields: Cow::Borrowed(fields), renamed: Vec::new() }
    }

    /// The fields with their names in lower case, except where two names would become equal. Names in `kept` stay
    /// unchanged.
    pub(super) fn with_small_letters(fields: Cow<'a, Map<String, Value>>, kept: [Option<&str>; 2]) -> Self {
        let is_plain = |name: &String| name.bytes().all(|byte| !byte.is_ascii_uppercase() && byte > b' ');
        if fields.keys().all(is_plain) {
            return Self { fields, renamed: Vec::new() };
        }
        let small = |name: &str| name.trim().to_lowercase();
        let names: Vec<Option<String>> = fields
            .keys()
            .map(|name| {
                let alone = fields.keys().filter(|other| small(other) == small(name)).count() == 1;
                (alone && !kept.contains(&Some(name))).then(|| small(name))
            })
            .collect();
        let mut renamed = Vec::new();
        let fields = fields.into_owned().into_iter().zip(names).map(|((name, value), small)| match small {
            Some(small) => {
                renamed.push((small.clone(), name));
                (small, value)
            }
            None => (name, value),
        });
        Self { fields: Cow::Owned(fields.collect()), renamed }
    }

    /// The name of a field as it stands in the file, for messages.
    #[must_use]
    pub fn name_in_file(&self, field: &str) -> String {
        shorten(self.renamed.iter().find(|(small, _)| small == field).map_or(field, |(_, name)| name))
    }
}

/// The value of a field that is present and not null. In Parquet, missing fields are null.
pub(super) fn given<'a>(object: &'a Map<String, Value>, field: &str) -> Option<&'a Value> {
    object.get(field).filter(|value| !value.is_null())
}

/// The text of a required field.
pub(super) fn string<'a>(object: &'a Object<'_>, field: &str) -> Result<&'a str, String> {
    match object.get(field) {
        Some(Value::String(text)) => Ok(text),
        Some(Value::Null) => Err(format!("field `{}` is null or an empty cell", object.name_in_file(field))),
        Some(other) => Err(format!("field `{}` is {}, not a string", object.name_in_file(field), kind(other))),
        None => Err(missing(object, field)),
    }
}

/// The text of an optional field; empty when it is missing.
pub(super) fn optional_string<'a>(object: &'a Object<'_>, field: &str) -> Result<&'a str, String> {
    given(object, field).map_or(Ok(""), |_| string(object, field))
}

pub(super) fn missing(object: &Object<'_>, field: &str) -> String {
    format!("field `{field}` is missing; the row has {}", names(object))
}

/// The names of all fields, for messages.
pub(super) fn names(object: &Object<'_>) -> String {
    match object.keys().map(|name| format!("`{}`", object.name_in_file(name))).take(20).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "no fields".into(),
        names => format!("the fields {names}"),
    }
}

/// The type of a value, for messages.
pub(super) fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}

/// A name from the data, shortened and escaped for messages.
pub(super) fn shorten(name: &str) -> String {
    let mut short: String = name.chars().take(40).flat_map(char::escape_debug).collect();
    if name.chars().nth(40).is_some() {
        short.push_str("...");
    }
    short
}
