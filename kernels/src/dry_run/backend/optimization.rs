//! [`Optimization`] of the dry run.

use crate::contract::{AdamW, Bucket, Optimization, Result, Segment};
use crate::dry_run::{DryRun, Vector};
use crate::footprint::Footprint;

impl<F: Footprint> Optimization for DryRun<F> {
    fn accumulate_fixed(&self, _: &Vector, _: &Bucket<'_>, _: u32, _: &mut Vector, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn fixed_to_gradient(&self, _: &Vector, _: &Bucket<'_>, _: f64, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn add_scaled(&self, _: &mut Vector, _: f32, _: &Vector, _: usize) -> Result<()> {
        Ok(())
    }

    fn moving_average(&self, _: &mut Vector, _: &Vector, _: f32) -> Result<()> {
        Ok(())
    }

    fn copy_reals(&self, _: &Vector, _: &mut Vector, _: usize) -> Result<()> {
        Ok(())
    }

    fn narrow(&self, _: &Vector, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn widen(&self, _: &Vector, _: &mut Vector, _: usize) -> Result<()> {
        Ok(())
    }

    fn max_abs(&self, _: &Vector, segments: &[Segment]) -> Result<Vec<f32>> {
        Ok(vec![0.0; segments.len()])
    }

    fn squared_norm(&self, _: &Vector) -> Result<f64> {
        Ok(0.0)
    }

    fn adamw(&self, _: &mut Vector, _: &Vector, _: &mut Vector, _: &mut Vector, _: &AdamW) -> Result<()> {
        Ok(())
    }
}
