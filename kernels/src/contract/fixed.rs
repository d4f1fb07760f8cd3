//! Exact sums of gradients in fixed point, and reductions over a flat vector.

use super::{Buffers, Result};
use crate::check::{ensure, length};
use std::ops::Range;

/// Exact sums of gradients in fixed point, and reductions over a flat vector.
pub trait FixedPointOps: Buffers {
    /// Rounds each of the bucket's segments of `gradient` once (ties to even) to `round(g * 2^exponent)` and adds it to
    /// `sums`, which holds the bucket's elements.
    ///
    /// `flags[i]`, one for each segment of the whole vector, becomes the maximum of itself and the flag of segment `i`. That flag is 0 if
    /// every |q| is at most `2^limit_bits`, else the number of powers of two by which it is exceeded (so that `exponent - flag` fits), or
    /// [`FLAG_NOT_FINITE`]. The sums of a flagged segment are unspecified.
    fn accumulate_fixed(
        &self,
        gradient: &Self::Reals,
        bucket: &Bucket<'_>,
        limit_bits: u32,
        sums: &mut Self::Integers,
        flags: &mut Self::Integers,
    ) -> Result<()>;

    /// `gradient = sums * 2^-exponent / divisor` in the bucket's segments, computed in f64 and rounded once.
    fn fixed_to_gradient(
        &self,
        sums: &Self::Integers,
        bucket: &Bucket<'_>,
        divisor: f64,
        gradient: &mut Self::Reals,
    ) -> Result<()>;

    /// For each segment, the largest absolute value of `vector` in it (for the next step's exponents).
    fn max_abs(&self, vector: &Self::Reals, segments: &[Segment]) -> Result<Vec<f32>>;

    /// Sum of squares in f64, in a fixed order.
    fn squared_norm(&self, vector: &Self::Reals) -> Result<f64>;
}

/// A range of a flat vector, with its fixed-point exponent. The segments of a call ascend and do not overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Elements.
    pub range: Range<usize>,
    /// Values are stored as `round(value * 2^exponent)`.
    pub exponent: i32,
}

/// Consecutive segments of a flat vector whose sums are in a separate vector, so that they can be reduced separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket<'a> {
    /// All segments of the flat vector.
    pub segments: &'a [Segment],
    /// Indices of the bucket's segments.
    pub members: Range<usize>,
    /// Elements of the flat vector that the bucket covers: its segments, and any elements between them.
    pub elements: Range<usize>,
}

impl<'a> Bucket<'a> {
    /// The bucket of all segments of a vector of `len` elements.
    #[must_use]
    pub fn whole(segments: &'a [Segment], len: usize) -> Self {
        Self { segments, members: 0..segments.len(), elements: 0..len }
    }
}

/// Flag of [`FixedPointOps::accumulate_fixed`]: a NaN or an infinity.
pub const FLAG_NOT_FINITE: i64 = i64::MAX;

/// Range of fixed-point exponents: enough for any f32, and their powers of two are normal f64.
const EXPONENTS: std::ops::RangeInclusive<i32> = -800..=800;

/// Checks that segments ascend, do not overlap, lie within `len` elements and have exponents in range.
pub(crate) fn check_segments(operation: &'static str, segments: &[Segment], len: usize) -> Result<()> {
    let mut end = 0;
    for segment in segments {
        let range = &segment.range;
        ensure(range.start >= end && range.start <= range.end && range.end <= len, operation, || {
            format!("segment {range:?} overlaps the one before it (up to {end}) or leaves the {len} elements")
        })?;
        ensure(EXPONENTS.contains(&segment.exponent), operation, || {
            format!("exponent {} is outside {EXPONENTS:?}", segment.exponent)
        })?;
        end = range.end;
    }
    Ok(())
}

/// Checks the segments of a bucket, that its members and elements are in range, that the members lie within the elements, and that there is
/// a sum for each element.
pub(crate) fn check_bucket(operation: &'static str, bucket: &Bucket<'_>, len: usize, sums: usize) -> Result<()> {
    let Bucket { segments: all, members, elements } = bucket;
    check_segments(operation, all, len)?;
    let sound = elements.start <= elements.end && elements.end <= len;
    let inside = |members: &[Segment]| {
        members.iter().all(|member| elements.start <= member.range.start && member.range.end <= elements.end)
    };
    ensure(sound && all.get(members.clone()).is_some_and(inside), operation, || {
        format!("segments {members:?} of {} are not in elements {elements:?} of {len}", all.len())
    })?;
    length(operation, "sums", sums, elements.len())
}

/// Checks that the limit of fixed-point values leaves the sign bit and one more bit of an i64.
pub(crate) fn check_limit_bits(operation: &'static str, limit_bits: u32) -> Result<()> {
    const MOST: u32 = 62;
    ensure(limit_bits <= MOST, operation, || format!("limit_bits is {limit_bits}, at most {MOST}"))
}
