//! [`Optimization`] of the CPU backend.

use crate::contract::{AdamW, Bucket, Optimization, Result, Segment};
use crate::cpu::buffers::{HalfVector, IntegerVector, Vector};
use crate::cpu::check::length;
use crate::cpu::view::round;
use crate::cpu::{CpuBackend, check, fixed, optimizer};

impl Optimization for CpuBackend {
    fn accumulate_fixed(
        &self,
        gradient: &Vector,
        bucket: &Bucket<'_>,
        limit_bits: u32,
        sums: &mut IntegerVector,
        flags: &mut IntegerVector,
    ) -> Result<()> {
        fixed::accumulate(self, gradient, bucket, limit_bits, sums, flags)
    }

    fn fixed_to_gradient(
        &self,
        sums: &IntegerVector,
        bucket: &Bucket<'_>,
        divisor: f64,
        gradient: &mut Vector,
    ) -> Result<()> {
        fixed::to_gradient(self, sums, bucket, divisor, gradient)
    }

    fn add_scaled(&self, x: &mut Vector, scale: f32, y: &Vector, first: usize) -> Result<()> {
        optimizer::add_scaled(self, x, scale, y, first)
    }

    fn moving_average(&self, average: &mut Vector, values: &Vector, weight: f32) -> Result<()> {
        optimizer::moving_average(self, average, values, weight)
    }

    fn copy_reals(&self, from: &Vector, to: &mut Vector, first: usize) -> Result<()> {
        optimizer::copy(from, to, first)
    }

    fn narrow(&self, from: &Vector, to: &mut HalfVector) -> Result<()> {
        length("narrow", "from", from.len(), to.values.len())?;
        round(from.data(), &mut to.values);
        Ok(())
    }

    fn widen(&self, from: &HalfVector, to: &mut Vector, first: usize) -> Result<()> {
        check::range("widen", first, from.values.len(), to.len())?;
        let to = &mut to.data_mut()[first..];
        to.iter_mut().zip(&from.values).for_each(|(to, from)| *to = from.to_f32());
        Ok(())
    }

    fn max_abs(&self, vector: &Vector, segments: &[Segment]) -> Result<Vec<f32>> {
        fixed::max_abs(vector, segments)
    }

    fn squared_norm(&self, vector: &Vector) -> Result<f64> {
        Ok(fixed::squared_norm(self, vector))
    }

    fn adamw(
        &self,
        parameters: &mut Vector,
        gradient: &Vector,
        first_moment: &mut Vector,
        second_moment: &mut Vector,
        settings: &AdamW,
    ) -> Result<()> {
        optimizer::adamw(self, parameters, gradient, first_moment, second_moment, settings)
    }
}
