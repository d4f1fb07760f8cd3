//! [`Optimization`] of the reference backend.

use crate::check;
use crate::check::length;
use crate::contract::{AdamW, Bucket, Optimization, Result, Segment};
use crate::reference::Rounding;
use crate::reference::backend::{ReferenceBackend, fixed};

impl Optimization for ReferenceBackend {
    fn accumulate_fixed(
        &self,
        gradient: &Vec<f64>,
        bucket: &Bucket<'_>,
        limit_bits: u32,
        sums: &mut Vec<i64>,
        flags: &mut Vec<i64>,
    ) -> Result<()> {
        fixed::accumulate(gradient, bucket, limit_bits, sums, flags)
    }

    fn fixed_to_gradient(
        &self,
        sums: &Vec<i64>,
        bucket: &Bucket<'_>,
        divisor: f64,
        gradient: &mut Vec<f64>,
    ) -> Result<()> {
        fixed::to_gradient(sums, bucket, divisor, gradient)
    }

    fn add_scaled(&self, x: &mut Vec<f64>, scale: f32, y: &Vec<f64>, first: usize) -> Result<()> {
        check::range("add_scaled", first, x.len(), y.len())?;
        x.iter_mut().zip(&y[first..]).for_each(|(x, y)| *x += f64::from(scale) * y);
        Ok(())
    }

    fn moving_average(&self, average: &mut Vec<f64>, values: &Vec<f64>, weight: f32) -> Result<()> {
        length("moving_average", "values", values.len(), average.len())?;
        average.iter_mut().zip(values).for_each(|(average, value)| *average += f64::from(weight) * (value - *average));
        Ok(())
    }

    fn copy_reals(&self, from: &Vec<f64>, to: &mut Vec<f64>, first: usize) -> Result<()> {
        check::range("copy_reals", first, from.len(), to.len())?;
        to[first..first + from.len()].copy_from_slice(from);
        Ok(())
    }

    fn narrow(&self, from: &Vec<f64>, to: &mut Vec<f64>) -> Result<()> {
        length("narrow", "from", from.len(), to.len())?;
        // The contract has f32 here, so round to f32 first.
        *to = from.iter().map(|&value| Rounding::Bf16.round(f64::from(value as f32))).collect();
        Ok(())
    }

    fn widen(&self, from: &Vec<f64>, to: &mut Vec<f64>, first: usize) -> Result<()> {
        check::range("widen", first, from.len(), to.len())?;
        to[first..first + from.len()].copy_from_slice(from);
        Ok(())
    }

    fn max_abs(&self, vector: &Vec<f64>, segments: &[Segment]) -> Result<Vec<f32>> {
        fixed::max_abs(vector, segments)
    }

    fn squared_norm(&self, vector: &Vec<f64>) -> Result<f64> {
        Ok(vector.iter().map(|value| value * value).sum())
    }

    fn adamw(
        &self,
        parameters: &mut Vec<f64>,
        gradient: &Vec<f64>,
        first_moment: &mut Vec<f64>,
        second_moment: &mut Vec<f64>,
        settings: &AdamW,
    ) -> Result<()> {
        fixed::adamw(parameters, gradient, first_moment, second_moment, settings)
    }
}
