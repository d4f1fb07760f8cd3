//! Serialization of our own records to JSON. They consist of strings, numbers and lists, which always serialize: a
//! failure is a bug in the record's type, and writing an empty file instead would be worse than a panic.
#![expect(clippy::expect_used, reason = "no input makes these fail, and nothing may be written instead")]

use serde::Serialize;

const ALWAYS: &str = "a record of strings and numbers serializes";

/// The record on one line, without a line break.
pub fn line(record: &impl Serialize) -> String {
    serde_json::to_string(record).expect(ALWAYS)
}

/// The record as a whole file, indented for readers.
pub fn file(record: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec_pretty(record).expect(ALWAYS);
    bytes.push(b'\n');
    bytes
}

/// The record as a value, to embed it in another record.
pub fn value(record: &impl Serialize) -> serde_json::Value {
    serde_json::to_value(record).expect(ALWAYS)
}
