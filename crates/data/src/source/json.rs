//! Reads JSON rows: one per line, several values in sequence, or the elements of an array.

use super::bytes::{LONGEST_ROW, RowLimit, RowLimited};
use super::reader::{RawRow, Sink};
use crate::error::{DataError, Origin, Place};
use serde::de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

/// Passes the value of each line to `sink`.
pub(super) fn lines(path: &Path, mut reader: Box<dyn BufRead>, sink: &mut Sink<'_>) -> Result<(), DataError> {
    let file: Arc<Path> = path.into();
    let (mut buffer, mut is_first) = (Vec::new(), true);
    for line in 1.. {
        buffer.clear();
        let read = reader
            .by_ref()
            .take(LONGEST_ROW)
            .read_until(b'\n', &mut buffer)
            .map_err(|e| DataError::unreadable(path, format_args!("line {line}: {e}")))?;
        if read == 0 {
            break;
        }
        if read as u64 == LONGEST_ROW && buffer.last() != Some(&b'\n') {
            let limit = LONGEST_ROW >> 20;
            return Err(DataError::unreadable(path, format_args!("line {line} is longer than {limit} MiB")));
        }
        if buffer.trim_ascii().is_empty() {
            continue;
        }
        let value = parse(&buffer).map_err(|problem| {
            let is_json = buffer.trim_ascii_start().starts_with(b"{") || buffer.trim_ascii_start().starts_with(b"[");
            let hint = "; tables and texts are known by names that end with .csv, .tsv or .txt";
            if is_first && !is_json { problem + hint } else { problem }
        });
        is_first = false;
        let origin = Origin { file: Arc::clone(&file), place: Place::Line(line) };
        if !sink(RawRow { origin, value })? {
            break;
        }
    }
    Ok(())
}

fn parse(line: &[u8]) -> Result<Value, String> {
    let text = str::from_utf8(line).map_err(|e| format!("not valid UTF-8 at byte {} of the line", e.valid_up_to()))?;
    // Concatenated files have a byte-order mark at the beginning of each part.
    let text = text.strip_prefix('\u{FEFF}').unwrap_or(text);
    // Without trailing whitespace, so that the column of a truncated row is correct.
    serde_json::from_str(text.trim_ascii_end()).map_err(|e| {
        if e.is_eof() {
            return format!("not valid JSON: cut off at column {}", e.column());
        }
        // The message contains a line number, which is always 1 here.
        let message = e.to_string();
        let what = message.split(" at line ").next().unwrap_or(&message);
        format!("not valid JSON: {what} at column {}", e.column())
    })
}

/// Passes each value of a file with a sequence of values to `sink`.
pub(super) fn values(path: &Path, reader: Box<dyn BufRead>, sink: &mut Sink<'_>) -> Result<(), DataError> {
    let (reader, row_limit) = RowLimited::new(reader);
    let file: Arc<Path> = path.into();
    let values = serde_json::Deserializer::from_reader(BufReader::new(reader)).into_iter::<Value>();
    for (index, value) in (0..).zip(values) {
        let value = value.map_err(|error| DataError::unreadable(path, format_args!("value {index}: {error}")))?;
        row_limit.reset();
        let origin = Origin { file: Arc::clone(&file), place: Place::Element(index) };
        if !sink(RawRow { origin, value: Ok(value) })? {
            break;
        }
    }
    Ok(())
}

/// Passes the elements of an array to `sink`: the file's own array, or the one in this field of its objects.
pub(super) fn elements(
    path: &Path,
    reader: Box<dyn BufRead>,
    field: Option<&str>,
    sink: &mut Sink<'_>,
) -> Result<(), DataError> {
    let (reader, row_limit) = RowLimited::new(reader);
    let mut elements = Elements { file: path.into(), index: 0, row_limit, done: false, failure: None, sink };
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(reader));
    let outcome = match field {
        None => json.deserialize_seq(&mut elements).and_then(|()| json.end()),
        Some(field) => loop {
            let outcome = json.deserialize_map(FieldVisitor { field, elements: &mut elements });
            if outcome.is_err() || json.end().is_ok() {
                break outcome;
            }
        },
    };
    match (elements.failure, outcome) {
        (Some(failure), _) => Err(failure),
        (None, Err(error)) if !elements.done => {
            let what = format!("element {} of the array: {error}", elements.index);
            Err(DataError::unreadable(path, what))
        }
        _ => Ok(()),
    }
}

/// Deserializes an array and passes on each element as soon as it is parsed.
struct Elements<'a, 'b> {
    file: Arc<Path>,
    index: u64,
    row_limit: RowLimit,
    /// The caller wants no more rows.
    done: bool,
    failure: Option<DataError>,
    sink: &'a mut Sink<'b>,
}

impl<'de> DeserializeSeed<'de> for &mut Elements<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for &mut Elements<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of rows")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        while let Some(value) = seq.next_element::<Value>()? {
            self.row_limit.reset();
            let origin = Origin { file: Arc::clone(&self.file), place: Place::Element(self.index) };
            self.index += 1;
            match (self.sink)(RawRow { origin, value: Ok(value) }) {
                Ok(true) => {}
                Ok(false) => {
                    self.done = true;
                    return Err(A::Error::custom("enough"));
                }
                Err(failure) => {
                    self.failure = Some(failure);
                    return Err(A::Error::custom("refused"));
                }
            }
        }
        Ok(())
    }
}

/// Deserializes an object for the array in one of its fields.
struct FieldVisitor<'f, 'e, 'a, 'b> {
    field: &'f str,
    elements: &'e mut Elements<'a, 'b>,
}

impl<'de> Visitor<'de> for FieldVisitor<'_, '_, '_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "an object with rows in `{}`", self.field)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            if name == self.field {
                map.next_value_seed(&mut *self.elements)?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}
