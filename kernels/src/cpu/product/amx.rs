//! Intel's matrix extension (AMX-BF16): a tile register holds 16 rows of 64 bytes, and one instruction multiplies two of them into a third.
//!
//! The intrinsics are not stable in Rust yet, so this uses assembly. Tile registers are used only within one assembly block. Tests use
//! `emulated.rs` if the processor does not have AMX.

pub(super) mod loops;

use super::isa::MOST_SEGMENTS;
use super::tile::{PANEL, Segment, Start, Tile};
use loops::{Squares, four_blocks, one_block};
use std::arch::asm;
use std::mem::MaybeUninit;
use std::sync::OnceLock;

/// Rows of a tile register, and words of a row.
const SIDE: usize = 16;

/// Whether the processor has AMX, and Linux permits this process to use tile registers, for which a process must ask.
pub(super) fn is_there() -> bool {
    static THERE: OnceLock<bool> = OnceLock::new();
    *THERE.get_or_init(|| {
        let features = std::arch::x86_64::__cpuid_count(7, 0).edx;
        let (bf16, tiles) = (features >> 22 & 1, features >> 24 & 1);
        std::arch::is_x86_feature_detected!("avx512f") && bf16 & tiles == 1 && permitted()
    })
}

#[cfg(target_os = "linux")]
fn permitted() -> bool {
    /// `ARCH_REQ_XCOMP_PERM` and the number of the tile data's state (Documentation/arch/x86/xstate.rst).
    const REQUEST: (i32, i32) = (0x1023, 18);
    // SAFETY: this call changes nothing but what the process may do.
    unsafe { libc::syscall(libc::SYS_arch_prctl, REQUEST.0, REQUEST.1) == 0 }
}

#[cfg(not(target_os = "linux"))]
fn permitted() -> bool {
    false
}

/// Operand of `ldtilecfg`: palette 1, and the shape of each of the eight registers.
#[repr(C, align(64))]
struct Shapes {
    palette: u8,
    start_row: u8,
    reserved: [u8; 14],
    row_bytes: [u16; 16],
    rows: [u8; 16],
}

/// All eight registers have their full size.
static SHAPES: Shapes = {
    let (mut row_bytes, mut rows) = ([0; 16], [0; 16]);
    let mut register = 0;
    while register < 8 {
        (row_bytes[register], rows[register]) = (64, SIDE as u8);
        register += 1;
    }
    Shapes { palette: 1, start_row: 0, reserved: [0; 14], row_bytes, rows }
};

/// Configures the tile registers of this thread, until [`close`].
///
/// # Safety
/// [`is_there`].
pub(super) unsafe fn open() {
    #[cfg(test)]
    if !is_there() {
        return;
    }
    // SAFETY: `SHAPES` is a valid configuration of palette 1; the caller vouches for the instruction.
    unsafe { asm!("ldtilecfg [{}]", in(reg) &raw const SHAPES, options(nostack, preserves_flags, readonly)) }
}

/// Releases the tile registers, so that the system need not save them when it switches threads.
///
/// # Safety
/// [`is_there`].
pub(super) unsafe fn close() {
    #[cfg(test)]
    if !is_there() {
        return;
    }
    // SAFETY: the caller vouches for the instruction.
    unsafe { asm!("tilerelease", options(nostack, preserves_flags, nomem)) }
}

/// Computes sums of up to 32 rows and columns. With `thirds`, strips consist of [`Words::Thirds`](super::isa::Words), and panels of the
/// same or, if they are bf16, of pairs.
///
/// # Safety
/// As for [`Tile::run`], after [`open`]; `out` are [`Sums`](super::tile::Sums). Each depth is a positive multiple of 16, and all sixteen rows of a block can be read.
pub(super) unsafe fn run(tile: &Tile<'_>, thirds: bool, out: *mut f32) {
    let parts = if thirds { 3 } else { 1 };
    let continues = tile.segments[0].start == Start::Existing;
    let squares = |s: &Segment, row: usize, col: usize| {
        assert!(s.depth.is_multiple_of(SIDE) && s.depth > 0 && s.right.word == SIDE);
        let left = s.left.start.wrapping_add(row * s.left.block);
        let right = s.right.start.wrapping_add(col * s.right.block);
        Squares {
            left: [left, left.wrapping_add(s.left.block)],
            right: [right, right.wrapping_add(s.right.block)],
            row: 4 * s.left.row,
            step: 4 * s.left.square * parts,
            count: s.depth / SIDE / parts,
            right_is_bf16: usize::from(s.right_is_bf16),
        }
    };
    let mut all = [const { MaybeUninit::<Squares>::uninit() }; MOST_SEGMENTS];
    let mut list = |row, col| {
        assert!((1..=MOST_SEGMENTS).contains(&tile.segments.len()), "{} segments", tile.segments.len());
        for (place, segment) in all.iter_mut().zip(tile.segments) {
            place.write(squares(segment, row, col));
        }
        (all.as_ptr().cast::<Squares>(), tile.segments.len())
    };
    // SAFETY: `list` holds a description of each segment, whose squares are what there is; `out` has 32 rows and columns.
    unsafe {
        if tile.wide && tile.rows > SIDE {
            let (list, count) = list(0, 0);
            four_blocks(list, count, continues, thirds, out);
            return;
        }
        for row in 0..tile.rows.div_ceil(SIDE) {
            for col in 0..1 + usize::from(tile.wide) {
                let (list, count) = list(row, col);
                one_block(list, count, continues, thirds, out.add(SIDE * (row * PANEL + col)));
            }
        }
    }
}
