//! The micro-kernel for vector instructions: multiplies a few rows with a panel, with all sums in registers.
//!
//! Each sum is one chain of multiply-adds along K. So its bits do not depend on the position of tiles or, for f32, on the instruction set.

use super::isa::Isa;
#[cfg(target_arch = "x86_64")]
use super::lanes::{Avx2, Avx512, Avx512Bf16};
use super::lanes::{Column, Lanes, Portable};
use crate::cpu::simd::LANES;

/// Number of columns of a panel.
pub(super) const PANEL: usize = 32;
/// Maximum number of rows of a strip.
pub(super) const STRIP: usize = 32;

/// The sums of a strip and a panel, `[STRIP, PANEL]`, if they are not written to the result directly.
#[derive(Clone)]
#[repr(C, align(64))]
pub(super) struct Sums(pub [[f32; PANEL]; STRIP]);

impl Sums {
    pub(super) fn destination(&mut self) -> Destination {
        Destination { start: self.0.as_mut_ptr().cast(), row: PANEL }
    }
}

/// Memory for the sums of a tile.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    pub start: *mut f32,
    /// Distance between rows.
    pub row: usize,
}

impl Destination {
    fn below(self, rows: usize) -> Self {
        Self { start: self.start.wrapping_add(rows * self.row), ..self }
    }
}

/// Initial value of a chain of multiply-adds, and what happens to its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// Starts at zero; the sum overwrites the destination.
    Zero,
    /// Starts at zero; the sum is added to the destination.
    ZeroThenAdd,
    /// Starts at the value of the destination.
    Existing,
}

/// A strip and a panel along a chunk of K. Distances are in words.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    /// Number of words of the left factor along K.
    pub depth: usize,
    pub start: Start,
    pub left: Left,
    pub right: Right,
    /// Whether the left factor is f32 in three parts, and the right one bf16.
    pub right_is_bf16: bool,
}

/// A strip, packed or in the matrix.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    pub start: *const u32,
    /// Distance between rows.
    pub row: usize,
    /// Distance between words along K.
    pub word: usize,
    /// Distance between squares along K.
    pub square: usize,
    /// Distance between blocks of sixteen rows.
    pub block: usize,
}

/// A panel, packed or in the matrix.
#[derive(Clone, Copy, Debug)]
pub(super) struct Right {
    pub start: *const u32,
    /// Distance between words along K.
    pub word: usize,
    /// Distance between blocks of sixteen columns.
    pub block: usize,
    /// Distance between panels.
    pub panel: usize,
}

/// A strip times a panel: the sum of its segments.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tile<'a> {
    /// Number of rows of the strip, at most [`STRIP`].
    pub rows: usize,
    /// Whether the panel has more than half of its columns.
    pub wide: bool,
    pub segments: &'a [Segment],
}

impl Tile<'_> {
    /// Computes the sums with the instructions of `isa`. AMX writes whole blocks of sixteen rows, so its destination must be [`Sums`].
    ///
    /// # Safety
    /// The processor has them; strips and panels are live memory; `out` has the tile's rows, of sixteen columns or with
    /// `wide` of [`PANEL`], and nobody else has them.
    pub(super) unsafe fn run(&self, isa: Isa, out: Destination) {
        // SAFETY: the caller's promises are those of every branch.
        unsafe {
            match isa {
                #[cfg(target_arch = "x86_64")]
                Isa::Amx | Isa::AmxThirds => {
                    assert_eq!(out.row, PANEL);
                    super::amx::run(self, isa == Isa::AmxThirds, out.start);
                }
                _ => vectors(isa, self.rows, self.wide, self.segments, out),
            }
        }
    }
}

/// [`strip`] with the vector instructions of `isa`.
///
/// # Safety
/// As for [`Tile::run`].
unsafe fn vectors(isa: Isa, rows: usize, wide: bool, segments: &[Segment], out: Destination) {
    // SAFETY: the caller's promises are those of every branch.
    unsafe {
        match isa {
            #[cfg(all(test, target_arch = "x86_64"))]
            Isa::Avx512Bf16 if !isa.is_there() => strip::<super::emulated::Pairs>(rows, wide, segments, out),
            #[cfg(all(test, target_arch = "x86_64"))]
            Isa::Avx512 if !isa.is_there() => strip::<super::emulated::Singles>(rows, wide, segments, out),
            #[cfg(target_arch = "x86_64")]
            Isa::Avx512Bf16 => avx512_bf16(rows, wide, segments, out),
            #[cfg(target_arch = "x86_64")]
            Isa::Avx512 => avx512(rows, wide, segments, out),
            #[cfg(target_arch = "x86_64")]
            Isa::Avx2 => avx2(rows, wide, segments, out),
            _ => strip::<Portable>(rows, wide, segments, out),
        }
    }
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512bf16")]
unsafe fn avx512_bf16(rows: usize, wide: bool, segments: &[Segment], out: Destination) {
    // SAFETY: the features are enabled here; the rest is the caller's promise.
    unsafe { strip::<Avx512Bf16>(rows, wide, segments, out) }
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f")]
unsafe fn avx512(rows: usize, wide: bool, segments: &[Segment], out: Destination) {
    // SAFETY: the feature is enabled here; the rest is the caller's promise.
    unsafe { strip::<Avx512>(rows, wide, segments, out) }
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,fma")]
unsafe fn avx2(rows: usize, wide: bool, segments: &[Segment], out: Destination) {
    // SAFETY: the features are enabled here; the rest is the caller's promise.
    unsafe { strip::<Avx2>(rows, wide, segments, out) }
}

/// Processes as many rows at a time as there are registers for, and two registers of columns, or one if no more are needed.
#[inline(always)]
unsafe fn strip<L: Lanes>(rows: usize, wide: bool, segments: &[Segment], out: Destination) {
    let cols = if wide { PANEL } else { PANEL / 2 };
    for block in 0..rows.div_ceil(LANES) {
        let block_rows = LANES.min(rows - block * LANES);
        for part in super::cut(block_rows, block_rows.div_ceil(L::ROWS)) {
            let out = out.below(block * LANES + part.start);
            for segment in segments {
                let distance = block * segment.left.block + part.start * segment.left.row;
                let left = Left { start: segment.left.start.wrapping_add(distance), ..segment.left };
                let segment = Segment { left, ..*segment };
                for col in (0..cols).step_by(2 * L::WIDTH) {
                    // SAFETY: the caller's promises.
                    unsafe {
                        if cols - col > L::WIDTH {
                            by_rows::<L, 2>(part.len(), &segment, col, out);
                        } else {
                            by_rows::<L, 1>(part.len(), &segment, col, out);
                        }
                    }
                }
            }
        }
    }
}

/// Selects the kernel for this number of rows.
#[inline(always)]
unsafe fn by_rows<L: Lanes, const REGISTERS: usize>(rows: usize, segment: &Segment, col: usize, out: Destination) {
    macro_rules! pick {
        ($($rows:literal)*) => {
            match rows {
                // SAFETY: the caller's promises.
                $($rows => unsafe { kernel::<L, $rows, REGISTERS>(segment, col, out) },)*
                rows => unreachable!("a tile of {rows} rows"),
            }
        };
    }
    if L::ROWS > 6 { pick!(1 2 3 4 5 6 7 8 9 10 11 12 13 14) } else { pick!(1 2 3 4 5 6) }
}

#[inline(always)]
unsafe fn kernel<L: Lanes, const ROWS: usize, const REGISTERS: usize>(s: &Segment, col: usize, out: Destination) {
    // SAFETY: strip and panel have `depth` words of as many rows and columns; a row of `out` has the columns of a register.
    unsafe {
        let mut sums = [[L::zero(); REGISTERS]; ROWS];
        if s.start == Start::Existing {
            for (row, sums) in sums.iter_mut().enumerate() {
                for (register, sum) in sums.iter_mut().enumerate() {
                    *sum = L::load(out.below(row).start.add(col + register * L::WIDTH));
                }
            }
        }
        let mut left = Column::new(s.left.start.cast(), s.left.row);
        let mut right = [s.right.start.cast::<f32>(); REGISTERS];
        for (register, right) in right.iter_mut().enumerate() {
            let col = col + register * L::WIDTH;
            *right = right.add(col / LANES * s.right.block + col % LANES);
        }
        for _ in 0..s.depth {
            let mut columns = [L::zero(); REGISTERS];
            for (columns, right) in columns.iter_mut().zip(&mut right) {
                *columns = L::load(*right);
                *right = right.wrapping_add(s.right.word);
            }
            macro_rules! rows {
                ($($row:literal)*) => {
                    $(if $row < ROWS {
                        let left = L::splat::<$row>(&left);
                        for (sum, columns) in sums[$row].iter_mut().zip(columns) {
                            *sum = L::multiply_add(left, columns, *sum);
                        }
                    })*
                };
            }
            rows!(0 1 2 3 4 5 6 7 8 9 10 11 12 13);
            left.advance(s.left.word);
        }
        for (row, sums) in sums.iter().enumerate() {
            for (register, sum) in sums.iter().enumerate() {
                let out = out.below(row).start.add(col + register * L::WIDTH);
                L::store(if s.start == Start::ZeroThenAdd { L::add(L::load(out), *sum) } else { *sum }, out);
            }
        }
    }
}
