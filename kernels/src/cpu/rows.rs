//! Operations that copy, scale or add whole rows.

use super::CpuBackend;
use super::buffers::{IndexVector, Matrix};
use super::check::{below, length, shape};
use super::footprint::CpuFootprint;
use super::simd::{self, vectorized};
use super::view::{View, ViewMut};
use super::weights::Table;
use crate::contract::{Result, RowOps, RowScratch};
use half::bf16;

vectorized! {
    fn add_into(x: &mut [f32], y: &[f32]) {
        for (x, y) in x.iter_mut().zip(y) {
            *x += y;
        }
    }
}

impl RowOps for CpuBackend {
    fn embedding(&self, table: &Table, ids: &IndexVector, scale: f32, out: &mut Matrix) -> Result<()> {
        let hidden = table.cols;
        shape("embedding", "out", out, ids.values.len(), hidden)?;
        below("embedding", "ids", &ids.values, table.rows)?;
        let piece = self.threads.rows_per_piece(out.rows, hidden);
        let items = out.view_mut().chunks(piece * hidden).zip(ids.values.chunks(piece)).collect();
        self.threads.for_each(items, |(out, ids): (ViewMut<'_>, &[u32])| {
            let mut scratch = vec![0.0; hidden];
            for (mut out, &id) in out.chunks(hidden).zip(ids) {
                out.set(&mut scratch, |out| table.scaled_row(id as usize, scale, out));
            }
        });
        Ok(())
    }

    fn add(&self, x: &mut Matrix, y: &Matrix) -> Result<()> {
        shape("add", "y", y, x.rows, x.cols)?;
        let cols = x.cols;
        let piece = self.threads.rows_per_piece(x.rows, cols) * cols;
        let items = x.view_mut().chunks(piece).zip(y.view().chunks(piece)).collect();
        self.threads.for_each(items, |(x, y): (ViewMut<'_>, View<'_>)| {
            let mut scratch = [vec![0.0; cols], vec![0.0; cols]];
            let [a, b] = &mut scratch;
            for (mut x, y) in x.chunks(cols).zip(y.chunks(cols)) {
                let y = y.f32(b);
                x.update(a, |x| add_into(x, y));
            }
        });
        Ok(())
    }

    fn gather_rows(&self, x: &Matrix, rows: &IndexVector, out: &mut Matrix) -> Result<()> {
        let cols = x.cols;
        shape("gather_rows", "out", out, rows.values.len(), cols)?;
        below("gather_rows", "rows", &rows.values, x.rows)?;
        let piece = self.threads.rows_per_piece(out.rows, cols);
        let items = out.view_mut().chunks(piece * cols).zip(rows.values.chunks(piece)).collect();
        self.threads.for_each(items, |(out, rows): (ViewMut<'_>, &[u32])| {
            let mut scratch = vec![0.0; cols];
            for (mut out, &row) in out.chunks(cols).zip(rows) {
                copy_row(x, row as usize, &mut out, &mut scratch);
            }
        });
        Ok(())
    }

    /// Uses one thread: there are few rows, and memory bandwidth is the limit.
    fn scatter_rows(&self, d_out: &Matrix, rows: &IndexVector, d_x: &mut Matrix) -> Result<()> {
        let cols = d_x.cols;
        length("scatter_rows", "rows", rows.values.len(), d_out.rows)?;
        length("scatter_rows", "a row of d_out", d_out.cols, cols)?;
        below("scatter_rows", "rows", &rows.values, d_x.rows)?;
        let (mut d_x, mut scratch) = (d_x.view_mut(), vec![0.0; cols]);
        match &mut d_x {
            ViewMut::F32(d_x) => d_x.fill(0.0),
            ViewMut::Bf16(d_x) => d_x.fill(bf16::ZERO),
        }
        for (index, row) in rows.values.iter().enumerate() {
            let row = *row as usize * cols;
            copy_row(d_out, index, &mut d_x.part(row..row + cols), &mut scratch);
        }
        Ok(())
    }

    fn scale_rows(&self, x: &mut Matrix, factors: &[f32]) -> Result<()> {
        length("scale_rows", "factors", factors.len(), x.rows)?;
        let cols = x.cols;
        let piece = self.threads.rows_per_piece(x.rows, cols);
        let items = x.view_mut().chunks(piece * cols).zip(factors.chunks(piece)).collect();
        self.threads.for_each(items, |(x, factors): (ViewMut<'_>, &[f32])| {
            let mut scratch = vec![0.0; cols];
            for (mut row, &factor) in x.chunks(cols).zip(factors) {
                row.update(&mut scratch, |row| simd::scale(row, factor));
            }
        });
        Ok(())
    }
}

/// `out = x[row]`.
fn copy_row(x: &Matrix, row: usize, out: &mut ViewMut<'_>, scratch: &mut [f32]) {
    match (x.view().part(row * x.cols..(row + 1) * x.cols), out) {
        (View::Bf16(x), ViewMut::Bf16(out)) => out.copy_from_slice(x),
        (x, out) => out.set(scratch, |out| x.copy_to(out)),
    }
}

impl RowScratch for CpuFootprint {}
