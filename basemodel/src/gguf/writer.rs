//! Writes GGUF files, version 3: a header, then the data of each tensor, padded.

use super::{Array, DEFAULT_ALIGNMENT, Value};
use half::f16;
use std::collections::BTreeMap;

const VERSION: u32 = 3;
/// Values of a block of Q8_0, and its bytes: an f16 scale, and a byte for each value.
pub(super) const BLOCK: usize = 32;
const BLOCK_BYTES: usize = 2 + BLOCK;

/// Metadata to write.
pub(crate) type Fields = BTreeMap<String, Value>;

/// A type in which tensors are written, with ggml's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GgufType {
    /// 32 bits for a value.
    F32 = 0,
    /// 16 bits.
    F16 = 1,
    /// 8 bits, and a scale for every 32 values.
    Q8_0 = 8,
}

impl GgufType {
    /// The size of so many values.
    pub(super) fn bytes(self, values: usize) -> usize {
        match self {
            Self::F32 => 4 * values,
            Self::F16 => 2 * values,
            Self::Q8_0 => values / BLOCK * BLOCK_BYTES,
        }
    }

    /// Writes values in this type. Returns whether all are finite in it.
    pub(super) fn encode(self, values: &[f32], out: &mut [u8]) -> bool {
        let mut finite = values.iter().all(|value| value.is_finite());
        let mut half = |value| {
            let half = f16::from_f32(value);
            finite &= half.is_finite();
            half.to_le_bytes()
        };
        match self {
            Self::F32 => out.as_chunks_mut().0.iter_mut().zip(values).for_each(|(out, x)| *out = x.to_le_bytes()),
            Self::F16 => out.as_chunks_mut().0.iter_mut().zip(values).for_each(|(out, x)| *out = half(*x)),
            Self::Q8_0 => {
                for (out, block) in out.chunks_mut(BLOCK_BYTES).zip(values.chunks(BLOCK)) {
                    // As in ggml, values are divided by the scale before it is rounded.
                    let scale = block.iter().fold(0.0, |max, x| x.abs().max(max)) / 127.0;
                    let inverse = if scale == 0.0 { 0.0 } else { 1.0 / scale };
                    out[..2].copy_from_slice(&half(scale));
                    out[2..].iter_mut().zip(block).for_each(|(out, x)| *out = (x * inverse).round() as i8 as u8);
                }
            }
        }
        finite
    }
}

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
    padded(values.iter().flat_map(|value| value.to_le_bytes()).collect())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn q8_0_rounds_halves_away_from_zero() {
        let (mut values, mut out) = ([0.0; 2 * BLOCK], [9; 2 * BLOCK_BYTES]);
        values[..4].copy_from_slice(&[-254.0, 1.0, -5.0, 2.9]);
        assert!(GgufType::Q8_0.encode(&values, &mut out));
        // The scale 2, then -127, 1, -3, 1.
        assert_eq!(out[..6], [0x00, 0x40, 0x81, 1, 0xfd, 1]);
        assert_eq!(out[6..], [0; 62]);
        assert!(!GgufType::Q8_0.encode(&[1e7; BLOCK], &mut out) && !GgufType::F16.encode(&[65520.0], &mut out));
    }
}
