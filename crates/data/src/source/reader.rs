//! Reads any data file as a sequence of JSON values.

use super::bytes::{self, Opened};
use super::layout::Layout;
use super::table::{self, Columns};
use super::{json, parquet, text};
use crate::error::{DataError, Origin};
use serde_json::Value;
use std::path::Path;

/// A row whose fields have not been read yet.
pub(super) struct RawRow {
    pub(super) origin: Origin,
    /// The value, or the reason why it could not be parsed.
    pub(super) value: Result<Value, String>,
}

/// Receives a row; returns `false` to stop.
pub(super) type Sink<'a> = dyn FnMut(RawRow) -> Result<bool, DataError> + 'a;

/// Passes every row of a file to `sink`. `columns` recognizes the header of a table among the lines above it.
pub(super) fn for_each(path: &Path, columns: &Columns<'_>, sink: &mut Sink<'_>) -> Result<(), DataError> {
    let Opened { head, reader, compressed } = bytes::open(path).map_err(|error| DataError::unreadable(path, error))?;
    if head.starts_with(parquet::MAGIC) {
        if compressed {
            let reason = "a Parquet file is compressed within: unpack it before it is read";
            return Err(DataError::unreadable(path, reason));
        }
        return parquet::for_each(path, sink);
    }
    match Layout::of(path, &head) {
        Layout::Lines => json::lines(path, reader, sink),
        Layout::Values => json::values(path, reader, sink),
        Layout::Array => json::elements(path, reader, None, sink),
        Layout::Field(field) => json::elements(path, reader, Some(&field), sink),
        Layout::Table { tabs } => table::for_each(path, &head, tabs, reader, columns, sink),
        Layout::Text => text::for_each(path, sink),
    }
}
