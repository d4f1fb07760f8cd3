//! Reads CSV and TSV files as databases and spreadsheets write them: with commas, semicolons, tabs or bars as
//! separators, and possibly with titles above the header.

use super::bytes::{RowLimited, UnixLines};
use super::reader::{RawRow, Sink};
use crate::error::{DataError, Origin, Place};
use csv::{ByteRecord, Reader, ReaderBuilder};
use serde_json::{Map, Value};
use std::io::{BufRead, Read};
use std::iter;
use std::path::Path;
use std::sync::Arc;

/// Number of records among which the header is searched.
const TITLES: usize = 10;
const COMMAS: &[u8] = b",;\t|";
const TABS: &[u8] = b"\t,;|";

/// Checks whether rows with these columns can be read.
pub(super) type Columns<'a> = dyn Fn(&Map<String, Value>) -> Result<(), String> + 'a;

/// Passes the rows below the header to `sink`. Cells are strings; empty cells are null.
pub(super) fn for_each(
    path: &Path,
    head: &[u8],
    tabs: bool,
    reader: Box<dyn BufRead>,
    columns: &Columns<'_>,
    sink: &mut Sink<'_>,
) -> Result<(), DataError> {
    let Some(header) = Header::find(head, tabs, columns) else { return Ok(()) };
    if let Some(name) = header.twice() {
        return Err(DataError::unreadable(path, format_args!("two columns are named `{name}`")));
    }
    let (reader, row_limit) = RowLimited::new(reader);
    let mut records = parser(header.delimiter, UnixLines::new(reader));
    let (file, mut record): (Arc<Path>, _) = (path.into(), ByteRecord::new());
    let mut index = 0;
    loop {
        let more = records.read_byte_record(&mut record);
        // The parser's position is after the record. The position before it would include blank lines.
        let breaks = record.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
        let line = records.position().line().saturating_sub(1 + breaks);
        if !more.map_err(|error| DataError::unreadable(path, format_args!("after line {line}: {error}")))? {
            return Ok(());
        }
        row_limit.reset();
        index += 1;
        if index <= header.index || is_blank(&record) {
            continue;
        }
        let origin = Origin { file: Arc::clone(&file), place: Place::Line(line) };
        if index == header.index + 1 {
            let names = columns(&header.empty_row());
            names.map_err(|problem| {
                DataError::bad_row(&origin, format!("{problem} (the first line of a table names its columns)"))
            })?;
            continue;
        }
        if !sink(RawRow { origin, value: header.row(&record) })? {
            return Ok(());
        }
    }
}

fn parser<R: Read>(delimiter: u8, reader: R) -> Reader<R> {
    ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(reader)
}

/// Whether a record has no data. A table that was copied from Markdown ends with a fence.
fn is_blank(record: &ByteRecord) -> bool {
    record.iter().all(|cell| cell.trim_ascii().is_empty()) || record.len() == 1 && record[0].trim_ascii() == b"```"
}

#[derive(Clone)]
struct Header {
    delimiter: u8,
    /// Number of records before the header.
    index: usize,
    names: Vec<String>,
    /// Whether every separator is followed by a space, which is then not a part of the cells.
    spaced: bool,
}

impl Header {
    /// Finds the header: the first record whose columns can be read, preferably one with several columns. If there is
    /// none, it is the first record, split with the separator that gives the most cells.
    fn find(head: &[u8], tabs: bool, columns: &Columns<'_>) -> Option<Self> {
        let delimiters = if tabs { TABS } else { COMMAS };
        let candidates: Vec<Self> = delimiters.iter().flat_map(|&delimiter| first_records(head, delimiter)).collect();
        let known = |header: &&Self| columns(&header.empty_row()).is_ok();
        let width = |header: &Self| header.names.iter().filter(|name| !name.is_empty()).count();
        let readable: Vec<&Self> = candidates.iter().filter(known).collect();
        let best = readable.iter().copied().filter(|header| width(header) > 1).min_by_key(|header| header.index);
        let best = best.or_else(|| readable.iter().copied().min_by_key(|header| header.index));
        // `max_by_key` returns the last of several maxima, so the order is reversed.
        let widest = || candidates.iter().rev().max_by_key(|header| (std::cmp::Reverse(header.index), width(header)));
        best.or_else(widest).cloned()
    }

    /// A column name that occurs twice.
    fn twice(&self) -> Option<&str> {
        let mut named = self.names.iter().enumerate().filter(|(_, name)| !name.is_empty());
        named.find(|(index, name)| self.names[..*index].contains(name)).map(|(_, name)| name.as_str())
    }

    fn empty_row(&self) -> Map<String, Value> {
        self.names.iter().map(|name| (name.clone(), Value::Null)).collect()
    }

    /// The cells of a record by column name. Spreadsheets omit empty cells at the end of a row.
    fn row(&self, record: &ByteRecord) -> Result<Value, String> {
        if record.iter().skip(self.names.len()).any(|cell| !cell.is_empty()) {
            return Err(format!(
                "the row has {} cells, the header {}; a text with a separator or a line break stands in quotes",
                record.len(),
                self.names.len()
            ));
        }
        let cells = self.names.iter().zip(record.iter().chain(iter::repeat(&b""[..])));
        let cells = cells.filter(|(name, _)| !name.is_empty()).map(|(name, cell)| {
            let text = str::from_utf8(cell)
                .map_err(|_| format!("field `{name}` is not valid UTF-8: save the file as UTF-8"))?;
            let text = if self.spaced { text.trim_start_matches(' ') } else { text };
            if self.spaced && text.len() < cell.len() && text.starts_with('"') {
                return Err(format!("field `{name}`: a space stands before the quote, which then quotes nothing"));
            }
            Ok((name.clone(), if text.trim().is_empty() { Value::Null } else { text.into() }))
        });
        cells.collect::<Result<Map<_, _>, String>>().map(Value::Object)
    }
}

/// The first records that are not blank.
fn first_records(head: &[u8], delimiter: u8) -> Vec<Header> {
    let records = parser(delimiter, head).into_byte_records().map_while(Result::ok).enumerate();
    let headers = records.filter(|(_, record)| !is_blank(record)).take(TITLES).map(|(index, record)| {
        let names = record.iter().map(|cell| String::from_utf8_lossy(cell).trim().to_owned()).collect();
        let spaced = record.len() > 1 && record.iter().skip(1).all(|cell| cell.starts_with(b" "));
        Header { delimiter, index, names, spaced }
    });
    headers.collect()
}
