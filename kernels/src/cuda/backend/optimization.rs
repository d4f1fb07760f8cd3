//! [`Optimization`] of the CUDA backend.

use crate::contract::{AdamW, Bucket, Optimization, Result, Segment};
use crate::cuda::buffers::{HalfVector, IntegerVector, Vector};
use crate::cuda::{CudaBackend, fixed, optimizer};

impl Optimization for CudaBackend {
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
        optimizer::copy(self, from, to, first)
    }

    fn narrow(&self, from: &Vector, to: &mut HalfVector) -> Result<()> {
        optimizer::narrow(self, from, to)
    }

    fn widen(&self, from: &HalfVector, to: &mut Vector, first: usize) -> Result<()> {
        optimizer::widen(self, from, to, first)
    }

    fn max_abs(&self, vector: &Vector, segments: &[Segment]) -> Result<Vec<f32>> {
        fixed::max_abs(self, vector, segments)
    }

    fn squared_norm(&self, vector: &Vector) -> Result<f64> {
        fixed::squared_norm(self, vector)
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
