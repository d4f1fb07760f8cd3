//! Converts f32 to the formats in which GGUF files are written.

use half::f16;

/// Values of a block of Q8_0, and its bytes: an f16 scale, and a byte for each value.
const BLOCK: usize = 32;
const BLOCK_BYTES: usize = 2 + BLOCK;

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
    /// Whether a row of so many values can be written in this type.
    #[must_use]
    pub fn fits(self, values: usize) -> bool {
        self != Self::Q8_0 || values.is_multiple_of(BLOCK)
    }

    /// The size of so many values.
    #[must_use]
    pub fn bytes(self, values: usize) -> usize {
        match self {
            Self::F32 => 4 * values,
            Self::F16 => 2 * values,
            Self::Q8_0 => values / BLOCK * BLOCK_BYTES,
        }
    }

    /// Writes values in this type. Returns whether all are finite in it.
    pub fn encode(self, values: &[f32], out: &mut [u8]) -> bool {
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
