//! Rotary position embedding, in place.

use super::CpuBackend;
use super::buffers::{Matrix, PackingTable};
use super::check::{ensure, length, shape};
use super::simd::vectorized;
use super::view::ViewMut;
use super::weights::RotaryTable;
use crate::contract::{Direction, Result, RotaryOps};

vectorized! {
    /// All heads of one row; `sign` is -1 to rotate back.
    fn rotate_row(row: &mut [f32], cos: &[f32], sin: &[f32], sign: f32) {
        let half = cos.len();
        for head in row.chunks_exact_mut(2 * half) {
            let (low, high) = head.split_at_mut(half);
            for ((low, high), (cos, sin)) in low.iter_mut().zip(high).zip(cos.iter().zip(sin)) {
                let (a, b, s) = (*low, *high, sign * sin);
                *low = a * cos - b * s;
                *high = b * cos + a * s;
            }
        }
    }
}

impl RotaryOps for CpuBackend {
    fn rotary(
        &self,
        x: &mut Matrix,
        heads: usize,
        tables: &RotaryTable,
        packing: &PackingTable,
        direction: Direction,
    ) -> Result<()> {
        let (half, cols) = (tables.half, x.cols);
        length("rotary", "the packing", packing.tokens(), x.rows)?;
        shape("rotary", "x", x, x.rows, heads * 2 * half)?;
        let last = packing.positions.iter().max().map_or(0, |&position| position as usize + 1);
        ensure(last <= tables.positions(), "rotary", || {
            format!("position {} is beyond the tables' {} positions", last.saturating_sub(1), tables.positions())
        })?;
        let sign = match direction {
            Direction::Forward => 1.0,
            Direction::Backward => -1.0,
        };
        let piece = self.threads.rows_per_piece(x.rows, cols);
        let items = x.view_mut().chunks(piece * cols).zip(packing.positions.chunks(piece)).collect();
        self.threads.for_each(items, |(rows, positions): (ViewMut<'_>, &[u32])| {
            let mut scratch = vec![0.0; cols];
            for (mut row, &position) in rows.chunks(cols).zip(positions) {
                let start = position as usize * half;
                let (cos, sin) = (&tables.cos[start..start + half], &tables.sin[start..start + half]);
                row.update(&mut scratch, |row| rotate_row(row, cos, sin, sign));
            }
        });
        Ok(())
    }
}
