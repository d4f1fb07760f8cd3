//! [`Buffers`] of the dry run.

use crate::PackedLayout;
use crate::contract::{Buffers, Result};
use crate::dry_run::{DryRun, Held, Matrix, Vector};
use crate::footprint::Footprint;

impl<F: Footprint> Buffers for DryRun<F> {
    type Activations = Matrix;
    type Reals = Vector;
    type Integers = Vector;
    type Halves = Vector;
    type Indices = Vector;
    type Packing = Vector;

    fn activations(&self, rows: usize, cols: usize) -> Result<Matrix> {
        let held = self.buffer(rows * cols * self.footprint.storage(), "activations")?;
        Ok(Matrix { rows, cols, _held: held })
    }

    fn upload_activations(&self, _: &[f32], rows: usize, cols: usize) -> Result<Matrix> {
        self.activations(rows, cols)
    }

    fn read_activations(&self, matrix: &Matrix) -> Result<Vec<f32>> {
        Ok(vec![0.0; matrix.rows * matrix.cols])
    }

    fn reals(&self, len: usize) -> Result<Vector> {
        self.vector(len)
    }

    fn upload_reals(&self, values: &[f32]) -> Result<Vector> {
        self.vector(values.len())
    }

    fn clear_reals(&self, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn write_reals(&self, _: &mut Vector, _: &[f32]) -> Result<()> {
        Ok(())
    }

    fn read_reals(&self, vector: &Vector) -> Result<Vec<f32>> {
        Ok(vec![0.0; vector.len])
    }

    fn integers(&self, len: usize) -> Result<Vector> {
        self.integer_vector::<i64>(len)
    }

    fn clear_integers(&self, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn write_integers(&self, _: &mut Vector, _: &[i64]) -> Result<()> {
        Ok(())
    }

    fn integers_len(&self, vector: &Vector) -> usize {
        vector.len
    }

    fn read_integers(&self, _: &Vector, values: &mut [i64]) -> Result<()> {
        values.fill(0);
        Ok(())
    }

    fn halves(&self, len: usize) -> Result<Vector> {
        self.integer_vector::<u16>(len)
    }

    fn write_halves(&self, _: &mut Vector, _: &[f32]) -> Result<()> {
        Ok(())
    }

    fn read_halves(&self, vector: &Vector) -> Result<Vec<f32>> {
        Ok(vec![0.0; vector.len])
    }

    fn upload_indices(&self, values: &[u32]) -> Result<Vector> {
        self.integer_vector::<u32>(values.len())
    }

    /// Assumes one sequence per token, which gives the largest tables.
    fn upload_packing(&self, layout: &PackedLayout) -> Result<Vector> {
        let tokens = layout.tokens();
        let held = Held::new(&self.meter, self.footprint.packing(tokens, tokens), "a packing")?;
        Ok(Vector { len: tokens, _held: held })
    }
}
