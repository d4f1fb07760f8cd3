//! Detects the type of a data file from its first bytes, and for tables and texts from its name.

use serde::de::IgnoredAny;
use std::path::Path;

/// The layout of rows in a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One JSON value per line.
    Lines,
    /// A sequence of JSON values that span several lines each.
    Values,
    /// Elements of a JSON array.
    Array,
    /// Elements of the array in this field of a JSON object.
    Field(String),
    /// A table with a header.
    Table {
        /// Whether the file name indicates tabs as separators.
        tabs: bool,
    },
    /// A plain text.
    Text,
}

/// Field names of the rows when the whole file is one object.
const ROW_FIELDS: &[&str] = &["data", "rows", "records", "examples", "instances", "items", "samples"];

impl Layout {
    /// Detects the layout from the file name and the first bytes.
    pub(super) fn of(path: &Path, head: &[u8]) -> Self {
        let text = match str::from_utf8(head) {
            Ok(text) => text,
            Err(error) => str::from_utf8(&head[..error.valid_up_to()]).unwrap_or_default(),
        };
        let text = text.trim_start();
        let named = named(path);
        if named.is_some() && !is_json(text) {
            return named.unwrap_or(Self::Lines);
        }
        if text.starts_with('[') && !begins_with_turn(text) {
            return Self::Array;
        }
        let (fields, after) = object(text);
        let holder = fields.into_iter().find(|(name, value)| ROW_FIELDS.contains(name) && holds_rows(value));
        match holder {
            // If more objects follow, this is a row with a list in one of its fields.
            Some((name, _)) if after.trim().is_empty() => Self::Field(name.to_owned()),
            _ if spans_lines(text) => Self::Values,
            _ => Self::Lines,
        }
    }
}

/// File name extensions of data files other than texts.
pub(super) const ROWS: &[&str] = &["jsonl", "json", "ndjson", "jsonlines", "parquet", "csv", "tsv", "tab"];
/// File name extensions of texts.
pub(super) const TEXTS: &[&str] = &["txt", "text"];

/// The extension of a file name in lower case, ignoring that of a compression.
pub(crate) fn ending(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let name = [".gz", ".zst"].iter().find_map(|packed| name.strip_suffix(packed)).unwrap_or(&name);
    name.rsplit_once('.').map(|(_, ending)| ending.to_owned()).unwrap_or_default()
}

fn named(path: &Path) -> Option<Layout> {
    match ending(path).as_str() {
        "csv" => Some(Layout::Table { tabs: false }),
        "tsv" | "tab" => Some(Layout::Table { tabs: true }),
        ending if TEXTS.contains(&ending) => Some(Layout::Text),
        _ => None,
    }
}

/// Whether a text begins like JSON rows, not only with a bracket.
fn is_json(text: &str) -> bool {
    let Some(within) = text.strip_prefix(['{', '[']).map(str::trim_start) else { return false };
    let object =
        if text.starts_with('[') { within.strip_prefix(['{', '[']).map(str::trim_start) } else { Some(within) };
    object.is_some_and(|object| object.starts_with(['"', '{', '}', ']']))
}

/// Whether the first value spans several lines.
fn spans_lines(text: &str) -> bool {
    let Some((line, rest)) = text.split_once('\n') else { return text.trim_end().contains('\r') };
    let line = line.trim_end();
    let is_cut = || serde_json::from_str::<IgnoredAny>(line).is_err_and(|error| error.is_eof());
    // A truncated line can end anywhere, but then a new value follows it.
    let goes_on = line.ends_with(['{', '[', ',', ':']) || rest.trim_start().starts_with([',', '}', ']', ':']);
    goes_on && is_cut()
}

/// Whether a list begins with a conversation turn: then it is one conversation, not a list of rows.
fn begins_with_turn(text: &str) -> bool {
    let first = text.strip_prefix('[').map(str::trim_start).unwrap_or_default();
    if !first.starts_with('{') {
        return false;
    }
    let (fields, _) = object(first);
    let has =
        |names: &[&str]| fields.iter().any(|(field, _)| names.iter().any(|name| field.eq_ignore_ascii_case(name)));
    has(&["role", "from"]) && has(&["content", "value", "text", "tool_calls", "function_call"])
}

/// Whether a value begins like a list of rows.
fn holds_rows(value: &str) -> bool {
    let first = value.strip_prefix('[').map(str::trim_start);
    first.is_some_and(|first| first.starts_with(['{', '[', ']'])) && !begins_with_turn(value)
}

/// The field names of an object, each with the text of its value, as far as the text goes; and the text after the
/// object.
fn object(text: &str) -> (Vec<(&str, &str)>, &str) {
    let mut fields = Vec::new();
    let (mut depth, mut quote, mut escaped) = (0_u32, None, false);
    for (at, byte) in text.bytes().enumerate() {
        match (quote, byte) {
            (Some(_), _) if escaped => escaped = false,
            (Some(_), b'\\') => escaped = true,
            (Some(start), b'"') => {
                quote = None;
                let value = text[at + 1..].trim_start().strip_prefix(':').filter(|_| depth == 1);
                fields.extend(value.map(|value| (&text[start..at], value.trim_start())));
            }
            (Some(_), _) => {}
            (None, b'"') => quote = Some(at + 1),
            (None, b'{' | b'[') => depth += 1,
            (None, b'}' | b']') if depth <= 1 => return (fields, &text[at + 1..]),
            (None, b'}' | b']') => depth -= 1,
            _ => {}
        }
    }
    (fields, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_told_by_how_they_begin() {
        let row = r#"{"prompt": "p", "completion": "c"}"#;
        let turns = r#"[{"role": "user", "content": "u"}, {"role": "assistant", "content": "a"}]"#;
        let cases = [
            (format!("{row}\n{row}\n"), Layout::Lines),
            (format!("  \n{row}"), Layout::Lines),
            (format!("{row}\r{row}\r"), Layout::Values),
            ("{\n  \"prompt\": \"p\"}".into(), Layout::Values),
            ("{\"prompt\": \"p\"\n, \"completion\": \"c\"}".into(), Layout::Values),
            // Truncated, with nothing after it.
            (format!("{{\"prompt\": \"p\n{row}"), Layout::Lines),
            (format!("[{row}]"), Layout::Array),
            ("[]".into(), Layout::Array),
            ("[[{\"from\": \"human\"}]]".into(), Layout::Array),
            (format!("{turns}\n{turns}\n"), Layout::Lines),
            (turns.replace("}, ", "},\n"), Layout::Values),
            (
                format!("{{\"type\": \"x\\\"\", \"info\": {{\"data\": 1}}, \"data\": [{row}"),
                Layout::Field("data".into()),
            ),
            (format!("{{\"data\": [{row}]}}\n"), Layout::Field("data".into())),
            // Rows that contain lists.
            (format!("{{\"prompt\": \"p\", \"examples\": [{row}]}}\n{row}\n"), Layout::Lines),
            ("{\"data\": [\"q\", \"a\"]}".into(), Layout::Lines),
            (format!("{{\"data\": {turns}}}"), Layout::Lines),
            ("nonsense".into(), Layout::Lines),
        ];
        for (text, expected) in cases {
            assert_eq!(Layout::of(Path::new("rows"), text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn tables_and_texts_are_told_by_their_names_unless_they_hold_json() {
        let of = |name: &str, text: &str| Layout::of(Path::new(name), text.as_bytes());
        assert_eq!(of("a.CSV.gz", "prompt,completion"), Layout::Table { tabs: false });
        assert_eq!(of("a.tsv", "{x}\ty"), Layout::Table { tabs: true });
        assert_eq!(of("a.txt", "[1] In the beginning"), Layout::Text);
        assert_eq!(of("a.txt", "{\"text\": \"x\"}"), Layout::Lines);
        assert_eq!(of("a.csv", "[{\"text\": \"x\"}]"), Layout::Array);
    }
}
