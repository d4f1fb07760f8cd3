//! Writes GGUF files, version 3: a header, then the data of each tensor, padded.

use super::{Array, DEFAULT_ALIGNMENT, Value};
use crate::tensor::GgufType;
use std::collections::BTreeMap;

const VERSION: u32 = 3;

/// Metadata to write.
pub(crate) type Fields = BTreeMap<String, Value>;

/// An entry of the list of tensors.
#[derive(Clone, Debug)]
pub(super) struct Listed {
    pub(super) name: String,
    /// Row-major, slowest dimension first.
    pub(super) shape: Vec<usize>,
    pub(super) kind: GgufType,
}

/// Everything before the data of the tensors.
pub(super) fn header(metadata: &[(String, Value)], tensors: &[Listed]) -> Vec<u8> {
    let metadata: Vec<_> = metadata.iter().filter_map(|(key, value)| Some((key, typed(value)?))).collect();
    let mut bytes = b"GGUF".to_vec();
    bytes.extend(VERSION.to_le_bytes());
    bytes.extend((tensors.len() as u64).to_le_bytes());
    bytes.extend((metadata.len() as u64).to_le_bytes());
    for (key, (kind, value)) in metadata {
        bytes.extend(string(key));
        bytes.extend(kind.to_le_bytes());
        bytes.extend(value);
    }
    let mut offset = 0;
    for Listed { name, shape, kind } in tensors {
        bytes.extend(string(name));
        bytes.extend((shape.len() as u32).to_le_bytes());
        bytes.extend(shape.iter().rev().flat_map(|&length| (length as u64).to_le_bytes()));
        bytes.extend((*kind as u32).to_le_bytes());
        bytes.extend((offset as u64).to_le_bytes());
        offset += kind.bytes(shape.iter().product()).next_multiple_of(DEFAULT_ALIGNMENT);
    }
    padded(bytes)
}

/// The data of a tensor in F32.
pub(super) fn floats(values: &[f32]) -> Vec<u8> {
    let mut bytes = vec![0; GgufType::F32.bytes(values.len())];
    GgufType::F32.encode(values, &mut bytes);
    padded(bytes)
}

pub(super) fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(DEFAULT_ALIGNMENT), 0);
    bytes
}

/// The number of a value's type, and its bytes; `None` for an array whose elements were not read. llama.cpp wants integers of 32 bits.
fn typed(value: &Value) -> Option<(u32, Vec<u8>)> {
    Some(match value {
        Value::Unsigned(n) => u32::try_from(*n).map_or((10, n.to_le_bytes().into()), |n| (4, n.to_le_bytes().into())),
        Value::Signed(n) => i32::try_from(*n).map_or((11, n.to_le_bytes().into()), |n| (5, n.to_le_bytes().into())),
        Value::F32(x) => (6, x.to_le_bytes().into()),
        Value::F64(x) => (12, x.to_le_bytes().into()),
        Value::Bool(flag) => (7, vec![u8::from(*flag)]),
        Value::String(text) => (8, string(text)),
        Value::Array(Array::I32(numbers)) => (9, array(5, numbers.iter().map(|n| n.to_le_bytes()))),
        Value::Array(Array::F32(numbers)) => (9, array(6, numbers.iter().map(|x| x.to_le_bytes()))),
        Value::Array(Array::Strings(texts)) => (9, array(8, texts.iter().map(|text| string(text)))),
        Value::Array(Array::Other) => return None,
    })
}

fn array(kind: u32, elements: impl ExactSizeIterator<Item: IntoIterator<Item = u8>>) -> Vec<u8> {
    kind.to_le_bytes().into_iter().chain((elements.len() as u64).to_le_bytes()).chain(elements.flatten()).collect()
}

fn string(text: &str) -> Vec<u8> {
    (text.len() as u64).to_le_bytes().into_iter().chain(text.bytes()).collect()
}
