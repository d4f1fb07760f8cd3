//! Operations that copy, scale or add whole rows.

use super::ReferenceBackend;
use super::buffers::Matrix;
use super::weights::Table;
use crate::check::{below, length, shape};
use crate::contract::{Result, RowOps, Target};

/// `out[t] = scale * table[ids[t]]`.
#[must_use]
pub fn embedding(table: &[f64], hidden: usize, ids: &[u32], scale: f64) -> Vec<f64> {
    gather_rows(table, hidden, ids).into_iter().map(|x| x * scale).collect()
}

/// `out[i] = x[rows[i]]`.
#[must_use]
pub fn gather_rows(x: &[f64], cols: usize, rows: &[u32]) -> Vec<f64> {
    rows.iter().flat_map(|&row| x[row as usize * cols..][..cols].iter().copied()).collect()
}

/// `d_x[rows[i]] += d_out[i]` on zeros, `count` rows.
#[must_use]
pub fn scatter_rows(d_out: &[f64], cols: usize, rows: &[u32], count: usize) -> Vec<f64> {
    let mut d_x = vec![0.0; count * cols];
    for (i, &row) in rows.iter().enumerate() {
        for c in 0..cols {
            d_x[row as usize * cols + c] += d_out[i * cols + c];
        }
    }
    d_x
}

/// Each row times its factor.
#[must_use]
pub fn scale_rows(x: &[f64], factors: &[f32]) -> Vec<f64> {
    let rows = x.chunks_exact(x.len() / factors.len()).zip(factors);
    rows.flat_map(|(row, &factor)| row.iter().map(move |x| x * f64::from(factor))).collect()
}

impl RowOps for ReferenceBackend {
    fn embedding(&self, table: &Table, ids: &Vec<u32>, scale: f32, out: &mut Matrix) -> Result<()> {
        shape("embedding", "out", out, ids.len(), table.cols)?;
        below("embedding", "ids", ids, table.rows)?;
        out.values = self.stored(embedding(&table.values, table.cols, ids, f64::from(scale)));
        Ok(())
    }

    fn add(&self, x: &mut Matrix, y: &Matrix) -> Result<()> {
        shape("add", "y", y, x.rows, x.cols)?;
        self.give(y.values.clone(), Target::Add(x));
        Ok(())
    }

    fn gather_rows(&self, x: &Matrix, rows: &Vec<u32>, out: &mut Matrix) -> Result<()> {
        shape("gather_rows", "out", out, rows.len(), x.cols)?;
        below("gather_rows", "rows", rows, x.rows)?;
        out.values = gather_rows(&x.values, x.cols, rows);
        Ok(())
    }

    fn scatter_rows(&self, d_out: &Matrix, rows: &Vec<u32>, d_x: &mut Matrix) -> Result<()> {
        shape("scatter_rows", "d_out", d_out, rows.len(), d_x.cols)?;
        below("scatter_rows", "rows", rows, d_x.rows)?;
        d_x.values = scatter_rows(&d_out.values, d_x.cols, rows, d_x.rows);
        Ok(())
    }

    fn scale_rows(&self, x: &mut Matrix, factors: &[f32]) -> Result<()> {
        length("scale_rows", "factors", factors.len(), x.rows)?;
        x.values = self.stored(scale_rows(&x.values, factors));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    fn row_selection() {
        let mut source = Source::new(7);
        let rows = [4, 0, 3];
        let (x, d) = (source.reals(5 * 3), source.reals(3 * 3));
        check("gather", &x, &d, &scatter_rows(&d, 3, &rows, 5), |x| gather_rows(x, 3, &rows));
    }
}
