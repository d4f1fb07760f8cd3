//! Reads the rows of a Parquet file one by one, as JSON objects like those of a JSONL file.
//!
//! The `parquet` crate decodes the file. Its memory use is limited first ([`limits`]), and its panics are converted to
//! errors of the file ([`contain`]). Reading stops at the first damage: after it, columns may be out of step, and the
//! next row would mix values of different rows.

mod limits;
#[cfg(test)]
mod tests;
mod thrift;
mod value;

use super::reader::{RawRow, Sink};
use crate::error::{DataError, Origin, Place};
use ::parquet::file::reader::{FileReader, SerializedFileReader};
use ::parquet::record::reader::{ReaderIter, TreeBuilder};
use ballast_basemodel::contain;
use serde_json::Value;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

/// The first and last bytes of a Parquet file.
pub(super) const MAGIC: &[u8] = b"PAR1";

/// Number of rows decoded at once. Values are slices of their pages, which stay in memory as long.
const BATCH: usize = 1;

/// Passes every row of a file to `sink`.
pub(super) fn for_each(path: &Path, sink: &mut Sink<'_>) -> Result<(), DataError> {
    let fail = |reason: String| DataError::unreadable(path, reason);
    let file = File::open(path).map_err(|error| DataError::unreadable(path, error))?;
    let own = file.try_clone().map_err(|error| DataError::unreadable(path, error))?;
    let reader = contain(|| open(own)).map_err(fail)?;
    let name: Arc<Path> = path.into();
    let mut index = 0;
    for group in 0..reader.num_row_groups() {
        let mut rows = contain(|| rows(&reader, &file, group)).map_err(|e| fail(format!("row group {group}: {e}")))?;
        while let Some(row) = contain(|| next(&mut rows)).map_err(|e| fail(format!("row {index}: {e}")))? {
            let origin = Origin { file: Arc::clone(&name), place: Place::Row(index) };
            index += 1;
            if !sink(RawRow { origin, value: Ok(row) })? {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn open(file: File) -> Result<SerializedFileReader<File>, String> {
    limits::footer(&file)?;
    SerializedFileReader::new(file).map_err(|error| error.to_string())
}

fn rows(reader: &SerializedFileReader<File>, file: &File, group: usize) -> Result<ReaderIter, String> {
    let group = reader.get_row_group(group).map_err(|error| error.to_string())?;
    limits::row_group(file, group.metadata())?;
    let schema = reader.metadata().file_metadata().schema_descr_ptr();
    TreeBuilder::new().with_batch_size(BATCH).as_iter(schema, &*group).map_err(|error| error.to_string())
}

fn next(rows: &mut ReaderIter) -> Result<Option<Value>, String> {
    let row = rows.next().transpose().map_err(|error| error.to_string())?;
    Ok(row.as_ref().map(value::object))
}
