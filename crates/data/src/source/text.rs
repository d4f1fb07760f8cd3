//! Reads plain texts. Each paragraph is a sample, or each line if there are no paragraphs.

use super::bytes::{self, LONGEST_ROW, UnixLines};
use super::reader::{RawRow, Sink};
use crate::error::{DataError, Origin, Place};
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

/// Passes each sample to `sink` as a row with the field `text`.
pub(super) fn for_each(path: &Path, sink: &mut Sink<'_>) -> Result<(), DataError> {
    let fail = |error: io::Error| DataError::unreadable(path, error);
    let by_paragraphs = has_paragraphs(&mut lines(path).map_err(fail)?).map_err(fail)?;
    let mut reader = lines(path).map_err(fail)?;
    let file: Arc<Path> = path.into();
    let (mut sample, mut first, mut line) = (Vec::new(), 1, 0);
    loop {
        line += 1;
        let before = sample.len();
        let read = reader.by_ref().take(LONGEST_ROW).read_until(b'\n', &mut sample).map_err(fail)?;
        if sample.len() as u64 > LONGEST_ROW {
            let limit = LONGEST_ROW >> 20;
            return Err(DataError::unreadable(
                path,
                format_args!("the text of line {first} is longer than {limit} MiB"),
            ));
        }
        let blank = sample[before..].trim_ascii().is_empty();
        if !blank && by_paragraphs {
            continue;
        }
        if !sample.trim_ascii().is_empty() {
            let origin = Origin { file: Arc::clone(&file), place: Place::Line(first) };
            if !sink(RawRow { origin, value: row(&sample) })? {
                return Ok(());
            }
        }
        if read == 0 {
            return Ok(());
        }
        sample.clear();
        first = line + 1;
    }
}

/// The lines of a file, with line feeds as line ends.
fn lines(path: &Path) -> io::Result<impl BufRead> {
    Ok(BufReader::new(UnixLines::new(bytes::open(path)?.reader)))
}

/// Whether there are blank lines between others.
fn has_paragraphs(reader: &mut impl BufRead) -> io::Result<bool> {
    let (mut begun, mut ended, mut line) = (false, false, Vec::new());
    while reader.take(LONGEST_ROW).read_until(b'\n', &mut line)? > 0 {
        let blank = line.trim_ascii().is_empty();
        if ended && !blank {
            return Ok(true);
        }
        begun |= !blank;
        ended |= begun && blank;
        line.clear();
    }
    Ok(false)
}

fn row(sample: &[u8]) -> Result<serde_json::Value, String> {
    let text = str::from_utf8(sample).map_err(|_| "not valid UTF-8: save the file as UTF-8")?;
    Ok(json!({ "text": text.trim_end().trim_start_matches('\n') }))
}
