//! Operations that copy, scale or add whole rows.

use super::arguments::{Arg, Grid};
use super::blas::View;
use super::buffers::{IndexVector, Matrix};
use super::check::{length, shape};
use super::team::{THREADS, Team};
use super::weights::Table;
use super::{CudaBackend, CudaFootprint};
use crate::contract::{Result, RowOps, RowScratch};

const FILE: &str = "rows";

impl RowOps for CudaBackend {
    fn embedding(&self, table: &Table, ids: &IndexVector, scale: f32, out: &mut Matrix) -> Result<()> {
        shape("embedding", "out", out, ids.len, table.cols)?;
        ids.below("embedding", "ids", table.rows)?;
        scaled_gather(self, table.data.ptr(), ids.into(), scale, out.view(self))
    }

    fn add(&self, x: &mut Matrix, y: &Matrix) -> Result<()> {
        shape("add", "y", y, x.rows, x.cols)?;
        let elements = x.rows * x.cols;
        let packs = elements.div_ceil(16 / self.storage().bytes());
        self.launch(FILE, "add", true, Grid::elements(packs, THREADS), &[x.into(), y.into(), (elements as u64).into()])
    }

    fn gather_rows(&self, x: &Matrix, rows: &IndexVector, out: &mut Matrix) -> Result<()> {
        shape("gather_rows", "out", out, rows.len, x.cols)?;
        rows.below("gather_rows", "rows", x.rows)?;
        scaled_gather(self, x.buffer.ptr(), rows.into(), 1.0, out.view(self))
    }

    /// Uses the inverse of `rows`, so that each row of `d_x` is written once.
    fn scatter_rows(&self, d_out: &Matrix, rows: &IndexVector, d_x: &mut Matrix) -> Result<()> {
        let (total, cols) = (d_x.rows, d_x.cols);
        length("scatter_rows", "rows", rows.len, d_out.rows)?;
        length("scatter_rows", "a row of d_out", d_out.cols, cols)?;
        rows.below("scatter_rows", "rows", total)?;
        let inverse = self.zeros(inverse_bytes(total), "the inverse of row numbers")?;
        let args = [rows.into(), (&inverse).into(), (rows.len as u32).into()];
        self.launch(FILE, "invert_rows", false, Grid::elements(rows.len, THREADS), &args)?;
        let team = Team::new(cols, self.storage());
        let args = [
            d_out.into(),
            (&inverse).into(),
            d_x.into(),
            (total as u32).into(),
            (cols as u32).into(),
            team.bits.into(),
        ];
        self.launch(FILE, "scatter_rows", true, team.grid(total, 1), &args)
    }

    fn scale_rows(&self, x: &mut Matrix, factors: &[f32]) -> Result<()> {
        let (rows, cols) = (x.rows, x.cols);
        length("scale_rows", "factors", factors.len(), rows)?;
        let (factors, team) = (self.upload(factors, "factors of rows")?, Team::new(cols, self.storage()));
        let args = [x.into(), (&factors).into(), (rows as u32).into(), (cols as u32).into(), team.bits.into()];
        self.launch(FILE, "scale_rows", true, team.grid(rows, 1), &args)
    }
}

/// `out[i] = scale * table[rows[i]]`.
pub(super) fn scaled_gather(b: &CudaBackend, table: u64, rows: Arg, scale: f32, out: View) -> Result<()> {
    let (count, cols) = (out.rows, out.cols);
    let team = Team::new(cols, b.storage());
    let args = [
        table.into(),
        rows,
        scale.into(),
        Arg::Ptr(out.ptr),
        (count as u32).into(),
        (cols as u32).into(),
        team.bits.into(),
    ];
    b.launch(FILE, "gather_rows", true, team.grid(count, 1), &args)
}

/// Bytes of the inverse of row numbers, of a matrix of `rows` rows.
fn inverse_bytes(rows: usize) -> usize {
    rows * size_of::<u32>()
}

impl RowScratch for CudaFootprint {
    fn scatter_rows(&self, rows: usize) -> Vec<usize> {
        vec![inverse_bytes(rows)]
    }
}
