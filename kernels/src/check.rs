//! Checks of operands, shared by all backends.

use crate::contract::{AdamW, AttentionShape, Backend, Bucket, LoraPath, Result, Segment};
use crate::frozen_weight::Values;
use crate::{FrozenWeight, KernelError, PackedLayout};

/// A matrix of any backend.
pub(crate) trait Shaped {
    fn rows(&self) -> usize;
    fn cols(&self) -> usize;
}

impl<M: Shaped> Shaped for &mut M {
    fn rows(&self) -> usize {
        (**self).rows()
    }

    fn cols(&self) -> usize {
        (**self).cols()
    }
}

/// Fails with [`KernelError::Shape`] unless `holds`.
pub(crate) fn ensure(holds: bool, operation: &'static str, detail: impl FnOnce() -> String) -> Result<()> {
    if holds { Ok(()) } else { Err(KernelError::Shape { operation, detail: detail() }) }
}

/// Checks the shape of a matrix.
pub(crate) fn shape(operation: &'static str, name: &str, matrix: &impl Shaped, rows: usize, cols: usize) -> Result<()> {
    ensure(matrix.rows() == rows && matrix.cols() == cols, operation, || {
        format!("{name} is [{}, {}], expected [{rows}, {cols}]", matrix.rows(), matrix.cols())
    })
}

/// Checks a length.
pub(crate) fn length(operation: &'static str, name: &str, got: usize, expected: usize) -> Result<()> {
    ensure(got == expected, operation, || format!("{name} has {got} elements, expected {expected}"))
}

/// The space that is left in a cache of keys and values.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    pub(crate) rows: usize,
    pub(crate) cols: usize,
}

impl Room {
    fn holds(self, operation: &'static str, rows: usize, cols: usize) -> Result<()> {
        ensure(self.cols == cols, operation, || {
            format!("the cache holds rows of {}, the keys have {cols}", self.cols)
        })?;
        ensure(rows <= self.rows, operation, || {
            format!("{rows} more tokens exceed the cache's capacity: {} fit", self.rows)
        })
    }
}

/// Checks that keys and values fit into a cache.
pub(crate) fn append_to_cache<M: Shaped>(k: &M, v: &M, room: Room) -> Result<()> {
    shape("append_to_cache", "v", v, k.rows(), k.cols())?;
    room.holds("append_to_cache", k.rows(), k.cols())
}

/// Checks the operands of attention with caches, each of which gets `rows_each` rows.
pub(crate) fn attention_cached<M: Shaped>(
    attention: &AttentionShape,
    [q, k, v, out]: [&M; 4],
    rows_each: usize,
    mut caches: impl ExactSizeIterator<Item = Room>,
) -> Result<()> {
    const OPERATION: &str = "attention_cached";
    attention_shape(OPERATION, attention)?;
    let (q_cols, kv_cols) = (attention.heads * attention.head_dim, attention.kv_heads * attention.head_dim);
    let rows = rows_each * caches.len();
    for (name, matrix, cols) in [("q", q, q_cols), ("k", k, kv_cols), ("v", v, kv_cols), ("out", out, q_cols)] {
        shape(OPERATION, name, matrix, rows, cols)?;
    }
    caches.try_for_each(|room| room.holds(OPERATION, rows_each, kv_cols))
}

/// Checks that a frozen weight has this shape.
pub(crate) fn weight(operation: &'static str, weight: &FrozenWeight, rows: usize, cols: usize) -> Result<()> {
    ensure(rows > 0 && cols > 0, operation, || format!("the weight is [{rows}, {cols}]"))?;
    length(operation, "the weight", weight.len(), rows * cols)?;
    match weight.values() {
        Values::Encoded(encoded) => ensure(encoded.shape() == [rows, cols], operation, || {
            format!("the weight is {:?}, expected [{rows}, {cols}]", encoded.shape())
        }),
        Values::F32(_) | Values::Bf16(_) => Ok(()),
    }
}

/// Checks that all indices are below `limit`.
pub(crate) fn below(operation: &'static str, name: &str, indices: &[u32], limit: usize) -> Result<()> {
    match indices.iter().find(|&&index| index as usize >= limit) {
        None => Ok(()),
        Some(index) => {
            Err(KernelError::Shape { operation, detail: format!("{name} holds {index}, which is not below {limit}") })
        }
    }
}

/// Checks that the low-rank path of a layer `[out, inp]` lies within `parameters` elements, and that its dropout probability is below 1.
/// `masked_rows` is the number of rows in the dropout's packing.
pub(crate) fn lora_path<B: Backend>(
    operation: &'static str,
    path: &LoraPath<'_, B>,
    parameters: usize,
    (out, inp): (usize, usize),
    rows: usize,
    masked_rows: impl Fn(&B::Packing) -> usize,
) -> Result<()> {
    ensure(path.rank > 0, operation, || "rank is 0".into())?;
    length(operation, "A", path.a.len(), path.rank * inp)?;
    length(operation, "B", path.b.len(), path.rank * out)?;
    ensure(path.a.end <= parameters && path.b.end <= parameters, operation, || {
        format!("A {:?} or B {:?} is outside {parameters} parameters", path.a, path.b)
    })?;
    let Some(dropout) = path.dropout.as_ref().filter(|dropout| dropout.drops()) else { return Ok(()) };
    ensure(dropout.probability < 1.0, operation, || format!("dropout probability {}", dropout.probability))?;
    length(operation, "the packing of the dropout mask", masked_rows(dropout.packing), rows)
}

/// Checks that an attention shape is consistent.
pub(crate) fn attention_shape(operation: &'static str, shape: &AttentionShape) -> Result<()> {
    let sound = shape.kv_heads > 0
        && shape.heads > 0
        && shape.heads.is_multiple_of(shape.kv_heads)
        && shape.head_dim > 0
        && shape.window != Some(0);
    ensure(sound, operation, || format!("impossible attention shape {shape:?}"))
}

/// Checks the operands of packed attention: `queries` are `[rows, heads * head_dim]`, `keys` `[rows, kv_heads * head_dim]`, and `saved` is
/// the number of elements for log-sum-exp.
pub(crate) fn attention<M: Shaped>(
    operation: &'static str,
    attention: &AttentionShape,
    rows: usize,
    queries: &[(&str, &M)],
    keys: &[(&str, &M)],
    saved: usize,
) -> Result<()> {
    attention_shape(operation, attention)?;
    for (name, matrix) in queries {
        shape(operation, name, *matrix, rows, attention.heads * attention.head_dim)?;
    }
    for (name, matrix) in keys {
        shape(operation, name, *matrix, rows, attention.kv_heads * attention.head_dim)?;
    }
    length(operation, "log_sum_exp", saved, rows * attention.heads)
}

/// Checks that a softcap is finite and positive.
pub(crate) fn softcap(operation: &'static str, softcap: Option<f32>) -> Result<()> {
    let Some(cap) = softcap else { return Ok(()) };
    ensure(cap.is_finite() && cap > 0.0, operation, || {
        format!("the softcap is {cap}, expected a finite positive number")
    })
}

/// Checks the hidden states of a distance at a head with `inp` columns, the number of its results, and its gradient.
pub(crate) fn distance<M: Shaped>(
    operation: &'static str,
    hidden: &M,
    inp: usize,
    results: usize,
    d_hidden: &M,
) -> Result<()> {
    shape(operation, "hidden", hidden, hidden.rows(), inp)?;
    shape(operation, "d_hidden", d_hidden, hidden.rows(), inp)?;
    length(operation, "the result", results, hidden.rows())
}

/// Checks that a layout has a sample for each sequence, no empty sequence, and a shared prefix only if the backend supports it.
pub(crate) fn packing(layout: &PackedLayout, shares_prefixes: bool) -> Result<()> {
    let bounds = layout.bounds();
    ensure(shares_prefixes || layout.shared() == 0, "upload_packing", || {
        format!("the sequences share {} rows, which this backend cannot", layout.shared())
    })?;
    length("upload_packing", "samples", layout.samples().len(), bounds.len() - 1)?;
    for (sequence, ends) in bounds.windows(2).enumerate() {
        ensure(ends[0] < ends[1], "upload_packing", || format!("sequence {sequence} is empty"))?;
    }
    Ok(())
}

/// Range of fixed-point exponents: enough for any f32, and their powers of two are normal f64.
const EXPONENTS: std::ops::RangeInclusive<i32> = -800..=800;

/// Checks that segments ascend, do not overlap, lie within `len` elements and have exponents in range.
pub(crate) fn segments(operation: &'static str, segments: &[Segment], len: usize) -> Result<()> {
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
pub(crate) fn bucket(operation: &'static str, bucket: &Bucket<'_>, len: usize, sums: usize) -> Result<()> {
    let Bucket { segments: all, members, elements } = bucket;
    segments(operation, all, len)?;
    let sound = elements.start <= elements.end && elements.end <= len;
    let inside = |members: &[Segment]| {
        members.iter().all(|member| elements.start <= member.range.start && member.range.end <= elements.end)
    };
    ensure(sound && all.get(members.clone()).is_some_and(inside), operation, || {
        format!("segments {members:?} of {} are not in elements {elements:?} of {len}", all.len())
    })?;
    length(operation, "sums", sums, elements.len())
}

/// Checks that a vector of `len` elements has `count` elements from `first` on.
pub(crate) fn range(operation: &'static str, first: usize, count: usize, len: usize) -> Result<()> {
    ensure(first <= len && count <= len - first, operation, || {
        format!("there are no {count} elements from {first} on in a vector of {len}")
    })
}

/// Checks that the limit of fixed-point values leaves the sign bit and one more bit of an i64.
pub(crate) fn limit_bits(operation: &'static str, limit_bits: u32) -> Result<()> {
    const MOST: u32 = 62;
    ensure(limit_bits <= MOST, operation, || format!("limit_bits is {limit_bits}, at most {MOST}"))
}

/// Checks that all vectors of an update have `len` elements, and that its number is at least 1.
pub(crate) fn adamw(settings: &AdamW, len: usize, gradient: usize, first: usize, second: usize) -> Result<()> {
    for (name, got) in [("gradient", gradient), ("first_moment", first), ("second_moment", second)] {
        length("adamw", name, got, len)?;
    }
    ensure(settings.step > 0, "adamw", || "updates are numbered from 1".into())
}
