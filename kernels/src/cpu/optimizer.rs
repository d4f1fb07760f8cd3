//! Operations on whole vectors of parameters: AdamW (Loshchilov and Hutter, 1711.05101), and sums of gradients.

use super::CpuBackend;
use super::buffers::Vector;
use super::check;
use super::simd::{add_product, vectorized};
use crate::adamw::Factors;
use crate::contract::{AdamW, Result};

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

pub(crate) fn adamw(
    b: &CpuBackend,
    parameters: &mut Vector,
    gradient: &Vector,
    first: &mut Vector,
    second: &mut Vector,
    settings: &AdamW,
) -> Result<()> {
    let len = parameters.len();
    check::adamw(settings, len, gradient.len(), first.len(), second.len())?;
    let factors = Factors::new(settings);
    let piece = b.threads.rows_per_piece(len, 1);
    let states = first.data_mut().chunks_mut(piece).zip(second.data_mut().chunks_mut(piece));
    let items: Vec<_> =
        parameters.data_mut().chunks_mut(piece).zip(gradient.data().chunks(piece)).zip(states).collect();
    b.threads.for_each(items, |((p, g), (m, v))| {
        update(p, g, m, v, factors);
    });
    Ok(())
}

pub(crate) fn add_scaled(b: &CpuBackend, x: &mut Vector, scale: f32, y: &Vector, first: usize) -> Result<()> {
    check::range("add_scaled", first, x.len(), y.len())?;
    let piece = b.threads.rows_per_piece(x.len(), 1);
    let items = x.data_mut().chunks_mut(piece).zip(y.data()[first..].chunks(piece)).collect();
    b.threads.for_each(items, |(x, y): (&mut [f32], &[f32])| add_product(x, scale, y));
    Ok(())
}

pub(crate) fn moving_average(b: &CpuBackend, average: &mut Vector, values: &Vector, weight: f32) -> Result<()> {
    check::length("moving_average", "values", values.len(), average.len())?;
    let piece = b.threads.rows_per_piece(average.len(), 1);
    let items = average.data_mut().chunks_mut(piece).zip(values.data().chunks(piece)).collect();
    b.threads.for_each(items, |(average, values): (&mut [f32], &[f32])| {
        average.iter_mut().zip(values).for_each(|(average, value)| *average += weight * (value - *average));
    });
    Ok(())
}

pub(crate) fn copy(from: &Vector, to: &mut Vector, first: usize) -> Result<()> {
    check::range("copy_reals", first, from.len(), to.len())?;
    to.data_mut()[first..first + from.len()].copy_from_slice(from.data());
    Ok(())
}
