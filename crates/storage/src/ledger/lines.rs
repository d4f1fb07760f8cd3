//! Lines of the ledger: encoding with a checksum, and reading a whole file.

use super::{LedgerError, Record};
use crate::disk::{Disk, RealDisk};
use ballast_common::json;
use std::{io, path::Path};

/// Every line ends with `,"crc32":"xxxxxxxx"}` and is still a JSON object.
const CHECKSUM: &str = ",\"crc32\":\"";
const CHECKSUM_BYTES: usize = CHECKSUM.len() + 8 + 2;

pub(super) fn encode(record: &Record) -> String {
    let json = json::line(record);
    let body = json.strip_suffix('}').unwrap_or(&json);
    format!("{body}{CHECKSUM}{:08x}\"}}\n", crc32fast::hash(body.as_bytes()))
}

fn decode(line: &[u8]) -> Result<Record, String> {
    let at = line.len().checked_sub(CHECKSUM_BYTES).ok_or("too short")?;
    let (body, checksum) = line.split_at(at);
    if checksum != format!("{CHECKSUM}{:08x}\"}}", crc32fast::hash(body)).as_bytes() {
        return Err("its checksum does not match".into());
    }
    serde_json::from_slice(&[body, b"}"].concat()).map_err(|e| e.to_string())
}

/// How the file ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// With a complete line.
    Whole,
    /// With a line without a line break: it is being written, or its writer died. Its step is not committed.
    Unfinished,
    /// With a complete line whose checksum is wrong.
    Damaged,
}

/// Reads a ledger: its records, their total length in bytes, and how the file ends. A missing file is an empty ledger.
///
/// # Errors
/// [`LedgerError::Corrupt`] when a line other than the last is damaged.
pub fn read(path: &Path) -> Result<(Vec<Record>, u64, Tail), LedgerError> {
    read_on(&RealDisk, path)
}

/// [`read`] from the given disk.
///
/// # Errors
/// [`LedgerError::Corrupt`] when a line other than the last is damaged.
pub fn read_on(disk: &dyn Disk, path: &Path) -> Result<(Vec<Record>, u64, Tail), LedgerError> {
    let bytes = match disk.read(path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(LedgerError::Io { path: path.to_owned(), source }),
    };
    let mut records = Vec::new();
    let mut whole = 0;
    for line in bytes.split_inclusive(|b| *b == b'\n') {
        let record = match line.strip_suffix(b"\n") {
            Some(line) => decode(line),
            None => Err("it has no end".into()),
        };
        match record {
            Ok(record) => records.push(record),
            Err(_) if whole + line.len() == bytes.len() => {
                let tail = if line.ends_with(b"\n") { Tail::Damaged } else { Tail::Unfinished };
                return Ok((records, whole as u64, tail));
            }
            Err(problem) => {
                return Err(LedgerError::Corrupt { path: path.to_owned(), line: records.len() + 1, problem });
            }
        }
        whole += line.len();
    }
    Ok((records, whole as u64, Tail::Whole))
}
