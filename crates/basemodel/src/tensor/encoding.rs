//! Storage formats of tensors and their conversion to f32.
//!
//! The block formats are those of ggml. An f16 scale times a small integer is exact in f32. So a weight is rounded at
//! most once, when a minimum is added or subtracted, and equals the result of the reference implementation bit for bit,
//! with or without fused operations.

mod block;
mod packed;
mod super_block;
#[cfg(test)]
mod tests;

use half::slice::HalfFloatSliceExt;
use half::{bf16, f16};

/// The storage format of a tensor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(non_camel_case_types, reason = "users know the formats by these names, and errors show them")]
pub(crate) enum Encoding {
    /// IEEE single precision.
    F32,
    /// IEEE half precision.
    F16,
    /// The upper half of an f32.
    Bf16,
    /// 32 signed bytes times a scale.
    Q8_0,
    /// 32 4-bit numbers minus 8, times a scale.
    Q4_0,
    /// 32 4-bit numbers times a scale, plus a minimum.
    Q4_1,
    /// 32 5-bit numbers minus 16, times a scale.
    Q5_0,
    /// 32 5-bit numbers times a scale, plus a minimum.
    Q5_1,
    /// 256 2-bit numbers; each group of 16 has a 4-bit scale and minimum.
    Q2_K,
    /// 256 3-bit numbers minus 4; each group of 16 has a 6-bit scale.
    Q3_K,
    /// 256 4-bit numbers; each group of 32 has a 6-bit scale and minimum.
    Q4_K,
    /// 256 5-bit numbers; each group of 32 has a 6-bit scale and minimum.
    Q5_K,
    /// 256 6-bit numbers minus 32; each group of 16 has an 8-bit scale.
    Q6_K,
    /// An unsupported format, with its name.
    Other(String),
}

impl Encoding {
    /// `(elements, bytes)` of a block; `None` for an unsupported format.
    #[must_use]
    pub(crate) fn block(&self) -> Option<(usize, usize)> {
        match self {
            Self::F32 => Some((1, 4)),
            Self::F16 | Self::Bf16 => Some((1, 2)),
            Self::Q8_0 => Some((block::WEIGHTS, block::Q8_0)),
            Self::Q4_0 => Some((block::WEIGHTS, block::Q4_0)),
            Self::Q4_1 => Some((block::WEIGHTS, block::Q4_1)),
            Self::Q5_0 => Some((block::WEIGHTS, block::Q5_0)),
            Self::Q5_1 => Some((block::WEIGHTS, block::Q5_1)),
            Self::Q2_K => Some((super_block::WEIGHTS, super_block::Q2_K)),
            Self::Q3_K => Some((super_block::WEIGHTS, super_block::Q3_K)),
            Self::Q4_K => Some((super_block::WEIGHTS, super_block::Q4_K)),
            Self::Q5_K => Some((super_block::WEIGHTS, super_block::Q5_K)),
            Self::Q6_K => Some((super_block::WEIGHTS, super_block::Q6_K)),
            Self::Other(_) => None,
        }
    }

    /// Size of this many elements in bytes; `None` if they are not a whole number of blocks, or too many.
    #[must_use]
    pub(crate) fn bytes(&self, elements: usize) -> Option<usize> {
        let (unit, bytes) = self.block()?;
        elements.is_multiple_of(unit).then_some(elements / unit)?.checked_mul(bytes)
    }
}

/// Number of elements in the largest block.
const LARGEST_BLOCK: usize = super_block::WEIGHTS;

/// Decodes elements from `from` on until `out` is full. Whole blocks are decoded directly into `out`.
#[multiversion::multiversion(targets("x86_64+avx+avx2+f16c"))]
pub(crate) fn decode(encoding: &Encoding, stored: &[u8], from: usize, out: &mut [f32]) {
    // Tensors with unsupported formats are refused earlier.
    let Some((unit, unit_bytes)) = encoding.block() else { return };
    let mut rest = out;
    let mut at = from;
    while !rest.is_empty() {
        let (skipped, stored) = (at % unit, &stored[at / unit * unit_bytes..]);
        let whole = rest.len() / unit * unit;
        let done = if skipped == 0 && whole > 0 {
            decode_blocks(encoding, &stored[..whole / unit * unit_bytes], &mut rest[..whole]);
            whole
        } else {
            let mut block = [0.0; LARGEST_BLOCK];
            decode_blocks(encoding, &stored[..unit_bytes], &mut block[..unit]);
            let part = (unit - skipped).min(rest.len());
            rest[..part].copy_from_slice(&block[skipped..skipped + part]);
            part
        };
        rest = &mut rest[done..];
        at += done;
    }
}

/// Decodes whole blocks. The lengths match because of [`Encoding::bytes`].
#[inline(always)]
fn decode_blocks(encoding: &Encoding, stored: &[u8], out: &mut [f32]) {
    match encoding {
        Encoding::F32 => each::<4>(stored, out, f32::from_le_bytes),
        Encoding::F16 => halves(stored, out),
        Encoding::Bf16 => each::<2>(stored, out, |b| bf16::from_le_bytes(b).to_f32()),
        Encoding::Q8_0 => blocks(stored, out, block::q8_0),
        Encoding::Q4_0 => blocks(stored, out, block::q4_0),
        Encoding::Q4_1 => blocks(stored, out, block::q4_1),
        Encoding::Q5_0 => blocks(stored, out, block::q5_0),
        Encoding::Q5_1 => blocks(stored, out, block::q5_1),
        Encoding::Q2_K => blocks(stored, out, super_block::q2_k),
        Encoding::Q3_K => blocks(stored, out, super_block::q3_k),
        Encoding::Q4_K => blocks(stored, out, super_block::q4_k),
        Encoding::Q5_K => blocks(stored, out, super_block::q5_k),
        Encoding::Q6_K => blocks(stored, out, super_block::q6_k),
        Encoding::Other(_) => {}
    }
}

/// Converts f16 values in groups, which processors can do with vector instructions.
fn halves(stored: &[u8], out: &mut [f32]) {
    let mut piece = [f16::ZERO; LARGEST_BLOCK];
    for (stored, out) in stored.chunks(2 * LARGEST_BLOCK).zip(out.chunks_mut(LARGEST_BLOCK)) {
        let piece = &mut piece[..out.len()];
        piece.iter_mut().zip(stored.as_chunks().0).for_each(|(half, bytes)| *half = f16::from_le_bytes(*bytes));
        piece.convert_to_f32_slice(out);
    }
}

#[inline(always)]
fn each<const BYTES: usize>(stored: &[u8], out: &mut [f32], value: impl Fn([u8; BYTES]) -> f32) {
    for (bytes, x) in stored.as_chunks::<BYTES>().0.iter().zip(out) {
        *x = value(*bytes);
    }
}

#[inline(always)]
fn blocks<const BYTES: usize, const WEIGHTS: usize>(
    stored: &[u8],
    out: &mut [f32],
    decode: impl Fn(&[u8; BYTES], &mut [f32; WEIGHTS]),
) {
    for (bytes, block) in stored.as_chunks::<BYTES>().0.iter().zip(out.as_chunks_mut::<WEIGHTS>().0) {
        decode(bytes, block);
    }
}
