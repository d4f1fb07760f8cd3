//! Python functions that chat templates use.

use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Error, ErrorKind, Output, State, Value, escape_formatter, filters};

/// The date that all templates get: the default in the template of Llama 3.1.
///
/// With the real date, the prepared set would depend on the day of its preparation.
pub const TODAY: &str = "2024-07-26";

/// `strftime_now(format)` at midnight of [`TODAY`], a Friday.
pub(super) fn strftime_now(format: &str) -> Result<String, Error> {
    let mut out = String::new();
    let mut chars = format.chars();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        out.push_str(match chars.next() {
            Some('Y') => "2024",
            Some('y') => "24",
            Some('m') => "07",
            Some('d') => "26",
            Some('B') => "July",
            Some('b' | 'h') => "Jul",
            Some('A') => "Friday",
            Some('a') => "Fri",
            Some('j') => "208",
            Some('F') => TODAY,
            Some('H' | 'M' | 'S') => "00",
            Some('I') => "12",
            Some('p') => "AM",
            Some('T' | 'X') => "00:00:00",
            Some('%') => "%",
            other => {
                let directive = other.map_or_else(|| "%".to_owned(), |c| format!("%{c}"));
                return Err(Error::new(
                    ErrorKind::InvalidOperation,
                    format!("strftime_now: unknown directive {directive}"),
                ));
            }
        });
    }
    Ok(out)
}

/// `tojson` as in `transformers`: `json.dumps` with `ensure_ascii=False` and without escapes for HTML.
pub(super) fn to_json(value: &Value, kwargs: Kwargs) -> Result<Value, Error> {
    let indent = kwargs.get::<Option<Value>>("indent")?.filter(|indent| !indent.is_none());
    let separators: Option<Vec<String>> = kwargs.get("separators")?;
    let sorted = kwargs.get::<Option<bool>>("sort_keys")? == Some(true);
    kwargs.get::<Option<bool>>("ensure_ascii")?;
    kwargs.assert_all_used()?;
    let written = |value: &Value, indent| {
        let no_options = Kwargs::from_iter([] as [(&str, Value); 0]);
        let escaped = filters::tojson(value, indent, no_options)?;
        Ok::<_, Error>(without_html_escapes(escaped.as_str().unwrap_or_default()))
    };
    if !sorted && separators.is_none() {
        return written(value, indent).map(Value::from);
    }
    let mut json: serde_json::Value = serde_json::from_str(&written(value, None)?)
        .map_err(|error| Error::new(ErrorKind::InvalidOperation, "cannot be written as JSON").with_source(error))?;
    if sorted {
        json.sort_all_objects();
    }
    match (indent, separators.as_deref()) {
        (None, Some([item, key])) => Ok(Value::from(joined(&json, item, key))),
        (None, _) => Ok(Value::from(json_text(&json))),
        (indent, _) => written(&from_json(&json), indent).map(Value::from),
    }
}

/// Converts a JSON value to a template value.
pub(super) fn from_json(value: &serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match value {
        Json::Null => Value::from(()),
        Json::Bool(boolean) => Value::from(*boolean),
        Json::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(integer), _) => Value::from(integer),
            (None, Some(integer)) => Value::from(integer),
            (None, None) => Value::from(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::from(text.as_str()),
        Json::Array(items) => Value::from(items.iter().map(from_json).collect::<Vec<_>>()),
        Json::Object(fields) => Value::from_pairs(fields.iter().map(|(name, value)| (name.as_str(), from_json(value)))),
    }
}

/// JSON on one line, formatted like `json.dumps`.
pub(super) fn json_text(value: &serde_json::Value) -> String {
    joined(value, ", ", ": ")
}

/// JSON on one line with these separators between items and after keys.
fn joined(value: &serde_json::Value, item: &str, key: &str) -> String {
    use serde_json::Value as Json;
    match value {
        Json::Array(items) => {
            let items: Vec<String> = items.iter().map(|value| joined(value, item, key)).collect();
            format!("[{}]", items.join(item))
        }
        Json::Object(fields) => {
            let field = |(name, value): (&String, &Json)| {
                format!("{}{key}{}", Json::from(name.as_str()), joined(value, item, key))
            };
            format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(item))
        }
        scalar => scalar.to_string(),
    }
}

/// `is iterable` as in Python: true for texts and undefined values, false for `None`.
pub(super) fn is_iterable(value: &Value) -> bool {
    match value.kind() {
        ValueKind::String | ValueKind::Bytes | ValueKind::Undefined => true,
        ValueKind::None => false,
        _ => value.try_iter().is_ok(),
    }
}

/// `is sequence` as in Python: true for everything with a length and items, including texts and dictionaries.
pub(super) fn is_sequence(value: &Value) -> bool {
    matches!(
        value.kind(),
        ValueKind::Seq | ValueKind::Map | ValueKind::String | ValueKind::Bytes | ValueKind::Undefined
    )
}

/// Removes the escapes that minijinja adds to JSON for HTML.
fn without_html_escapes(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        let escape = &rest[at..];
        let plain = [("\\u003c", "<"), ("\\u003e", ">"), ("\\u0026", "&"), ("\\u0027", "'")]
            .into_iter()
            .find(|(code, _)| escape.starts_with(code));
        let (text, length) = match plain {
            Some((code, text)) => (text, code.len()),
            // A backslash with the character that it escapes.
            None => {
                let length = 1 + escape[1..].chars().next().map_or(0, char::len_utf8);
                (&escape[..length], length)
            }
        };
        out.push_str(text);
        rest = &escape[length..];
    }
    out + rest
}

/// Prints a value like Python's `str`. minijinja would print `true` or `none`.
pub(super) fn print(out: &mut Output, state: &mut State, value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Bool => out.write_str(if value.is_true() { "True" } else { "False" }).map_err(Error::from),
        ValueKind::None => out.write_str("None").map_err(Error::from),
        _ => escape_formatter(out, state, value),
    }
}

/// The template without `{% generation %}` and `{% endgeneration %}`, with which `transformers` marks answers.
///
/// They render nothing. Each is replaced by another statement, so that whitespace around it is treated the same.
pub(super) fn without_generation_tags(source: &str) -> String {
    let mut out = String::with_capacity(source.len());
    let mut rest = source;
    while let Some(at) = rest.find("{%") {
        let (before, tag) = rest.split_at(at + 2);
        out.push_str(before);
        let inner_start = tag.len() - tag.trim_start_matches(['-', '+']).trim_start().len();
        let (sign, inner) = tag.split_at(inner_start);
        out.push_str(sign);
        let word = inner.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        out.push_str(match word {
            "generation" => "if true",
            "endgeneration" => "endif",
            other => other,
        });
        rest = &inner[word.len()..];
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_always_the_same() {
        assert_eq!(strftime_now("%d %b %Y").unwrap(), "26 Jul 2024");
        assert_eq!(strftime_now("%Y-%m-%d 100%%").unwrap(), "2024-07-26 100%");
        assert!(strftime_now("%Q").unwrap_err().to_string().contains("%Q"));
        assert!(strftime_now("%").is_err());
    }

    #[test]
    fn html_escapes_are_taken_back_and_others_kept() {
        assert_eq!(
            without_html_escapes(r#""\u003cb\u003e \u0026 \u0027 \\u003c \n \"é""#),
            r#""<b> & ' \\u003c \n \"é""#
        );
    }

    #[test]
    fn generation_tags_become_transparent() {
        let source = "{% generation %}a{%- endgeneration -%} b {% if x %}c{% endif %}";
        assert_eq!(without_generation_tags(source), "{% if true %}a{%- endif -%} b {% if x %}c{% endif %}");
        assert_eq!(without_generation_tags("{%"), "{%");
    }
}
