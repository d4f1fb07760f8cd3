//! Operations on whole vectors of parameters: AdamW (Loshchilov and Hutter, 1711.05101), and sums of gradients.

use super::CpuBackend;
use super::buffers::{HalfVector, Vector};
use super::check::{self, length};
use super::simd::{add_product, vectorized};
use super::view::round;
use crate::adamw::Factors;
use crate::contract::{AdamW, OptimizerOps, Result, check_adamw};

vectorized! {
    /// Computed in f64 for each element. Parameter and moments are rounded once.
    fn update(p: &mut [f32], g: &[f32], m: &mut [f32], v: &mut [f32], f: Factors) {
        let n = p.len();
        let (g, m, v) = (&g[..n], &mut m[..n], &mut v[..n]);
        for i in 0..n {
            let gradient = f64::from(g[i]) * f.gradient_scale;
            let first = f.beta1 * f64::from(m[i]) + (1.0 - f.beta1) * gradient;
            let second = f.beta2 * f64::from(v[i]) + (1.0 - f.beta2) * gradient * gradient;
            let denominator = second.sqrt() * f.root_correction + f.epsilon;
            m[i] = first as f32;
            v[i] = second as f32;
            p[i] = (f64::from(p[i]) * f.decay - f.step_size * first / denominator) as f32;
        }
    }
}

impl OptimizerOps for CpuBackend {
    fn add_scaled(&self, x: &mut Vector, scale: f32, y: &Vector, first: usize) -> Result<()> {
        check::range("add_scaled", first, x.len(), y.len())?;
        let piece = self.threads.rows_per_piece(x.len(), 1);
        let items = x.data_mut().chunks_mut(piece).zip(y.data()[first..].chunks(piece)).collect();
        self.threads.for_each(items, |(x, y): (&mut [f32], &[f32])| add_product(x, scale, y));
        Ok(())
    }

    fn moving_average(&self, average: &mut Vector, values: &Vector, weight: f32) -> Result<()> {
        length("moving_average", "values", values.len(), average.len())?;
        let piece = self.threads.rows_per_piece(average.len(), 1);
        let items = average.data_mut().chunks_mut(piece).zip(values.data().chunks(piece)).collect();
        self.threads.for_each(items, |(average, values): (&mut [f32], &[f32])| {
            average.iter_mut().zip(values).for_each(|(average, value)| *average += weight * (value - *average));
        });
        Ok(())
    }

    fn copy_reals(&self, from: &Vector, to: &mut Vector, first: usize) -> Result<()> {
        check::range("copy_reals", first, from.len(), to.len())?;
        to.data_mut()[first..first + from.len()].copy_from_slice(from.data());
        Ok(())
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

    fn adamw(
        &self,
        parameters: &mut Vector,
        gradient: &Vector,
        first: &mut Vector,
        second: &mut Vector,
        settings: &AdamW,
    ) -> Result<()> {
        let len = parameters.len();
        check_adamw(settings, len, gradient.len(), first.len(), second.len())?;
        let factors = Factors::new(settings);
        let piece = self.threads.rows_per_piece(len, 1);
        let states = first.data_mut().chunks_mut(piece).zip(second.data_mut().chunks_mut(piece));
        let items: Vec<_> =
            parameters.data_mut().chunks_mut(piece).zip(gradient.data().chunks(piece)).zip(states).collect();
        self.threads.for_each(items, |((p, g), (m, v))| {
            update(p, g, m, v, factors);
        });
        Ok(())
    }
}
