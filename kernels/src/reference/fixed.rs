//! Fixed point, and reductions over a flat vector.

use super::ReferenceBackend;
use crate::check::length;
use crate::contract::{
    Bucket, FLAG_NOT_FINITE, FixedPointOps, Result, Segment, check_bucket, check_limit_bits, check_segments,
};

/// `Ok(round(value * 2^exponent))`, ties to even, or `Err(flag)` if that exceeds `2^limit_bits`. The flag is the number of powers of two by
/// which it does, or [`FLAG_NOT_FINITE`]. Uses integer arithmetic only.
///
/// # Errors
/// The flag.
pub fn to_fixed(value: f32, exponent: i32, limit_bits: u32) -> std::result::Result<i64, i64> {
    if !value.is_finite() {
        return Err(FLAG_NOT_FINITE);
    }
    // value = significand * 2^power, exactly.
    let bits = value.to_bits();
    let (field, fraction) = ((bits >> 23 & 0xff) as i32, i128::from(bits & 0x007f_ffff));
    let (significand, power) = if field == 0 { (fraction, -149) } else { (fraction | 1 << 23, field - 150) };
    let sign = if bits >> 31 == 1 { -1 } else { 1 };
    let shift = power + exponent;
    let rounded = match shift {
        _ if significand == 0 => 0,
        0.. if shift < 100 => significand << shift,
        0.. => i128::MAX,
        -30..=-1 => {
            let unit = 1_i128 << -shift;
            let (floor, rest) = (significand / unit, significand % unit);
            let up = 2 * rest > unit || (2 * rest == unit && floor % 2 == 1);
            floor + i128::from(up)
        }
        _ => 0,
    };
    if rounded <= 1_i128 << limit_bits {
        return Ok((sign * rounded) as i64);
    }
    // The exact magnitude lies in (2^(top - 1), 2^top].
    let length = 128 - (significand - 1).leading_zeros() as i32;
    Err(i64::from(length + shift) - i64::from(limit_bits))
}

/// `sum * 2^-exponent / divisor`, rounded once to f32.
#[must_use]
pub fn from_fixed(sum: i64, exponent: i32, divisor: f64) -> f32 {
    (sum as f64 * 2.0_f64.powi(-exponent) / divisor) as f32
}

impl FixedPointOps for ReferenceBackend {
    /// The contract has f32 here, so the value is rounded to f32 before it is converted to fixed point.
    fn accumulate_fixed(
        &self,
        gradient: &Vec<f64>,
        bucket: &Bucket<'_>,
        limit_bits: u32,
        sums: &mut Vec<i64>,
        flags: &mut Vec<i64>,
    ) -> Result<()> {
        const OPERATION: &str = "accumulate_fixed";
        check_bucket(OPERATION, bucket, gradient.len(), sums.len())?;
        length(OPERATION, "flags", flags.len(), bucket.segments.len())?;
        check_limit_bits(OPERATION, limit_bits)?;
        for number in bucket.members.clone() {
            let Segment { range, exponent } = &bucket.segments[number];
            for i in range.clone() {
                let sum = &mut sums[i - bucket.elements.start];
                match to_fixed(gradient[i] as f32, *exponent, limit_bits) {
                    Ok(value) => *sum = sum.wrapping_add(value),
                    Err(exceeded) => flags[number] = flags[number].max(exceeded),
                }
            }
        }
        Ok(())
    }

    fn fixed_to_gradient(
        &self,
        sums: &Vec<i64>,
        bucket: &Bucket<'_>,
        divisor: f64,
        gradient: &mut Vec<f64>,
    ) -> Result<()> {
        check_bucket("fixed_to_gradient", bucket, gradient.len(), sums.len())?;
        for segment in &bucket.segments[bucket.members.clone()] {
            for i in segment.range.clone() {
                let sum = sums[i - bucket.elements.start];
                gradient[i] = f64::from(from_fixed(sum, segment.exponent, divisor));
            }
        }
        Ok(())
    }

    /// Infinity for a segment that contains a NaN, which a maximum would ignore.
    fn max_abs(&self, vector: &Vec<f64>, segments: &[Segment]) -> Result<Vec<f32>> {
        check_segments("max_abs", segments, vector.len())?;
        let size = |value: &f64| if value.is_nan() { f64::INFINITY } else { value.abs() };
        let largest = |segment: &Segment| vector[segment.range.clone()].iter().map(size).fold(0.0, f64::max) as f32;
        Ok(segments.iter().map(largest).collect())
    }

    fn squared_norm(&self, vector: &Vec<f64>) -> Result<f64> {
        Ok(vector.iter().map(|value| value * value).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ties_go_to_even() {
        let cases = [(0.5, 0), (1.5, 2), (2.5, 2), (-0.5, 0), (-1.5, -2), (-2.5, -2), (0.75, 1), (3.25, 3)];
        for (value, want) in cases {
            assert_eq!(to_fixed(value, 0, 62), Ok(want), "{value}");
            assert_eq!(to_fixed(value * 1024.0, -10, 62), Ok(want), "{value}");
            assert_eq!(to_fixed(value / 1024.0, 10, 62), Ok(want), "{value}");
        }
    }

    #[test]
    fn limits_and_flags() {
        assert_eq!(to_fixed(8.0, 0, 3), Ok(8));
        assert_eq!(to_fixed(8.25, 0, 3), Ok(8));
        assert_eq!(to_fixed(9.0, 0, 3), Err(1));
        assert_eq!(to_fixed(16.0, 0, 3), Err(1));
        assert_eq!(to_fixed(-17.0, 0, 3), Err(2));
        assert_eq!(to_fixed(1.0, 62, 62), Ok(1 << 62));
        assert_eq!(to_fixed(1.0, 63, 62), Err(1));
        assert_eq!(to_fixed(f32::MAX, 0, 62), Err(66));
        assert_eq!(to_fixed(f32::NAN, 0, 62), Err(FLAG_NOT_FINITE));
        assert_eq!(to_fixed(f32::NEG_INFINITY, 0, 62), Err(FLAG_NOT_FINITE));
        assert_eq!(to_fixed(1e-45, 149, 62), Ok(1));
        assert_eq!(to_fixed(1e-45, 0, 62), Ok(0));
    }
}
