//! The frozen linear layer with its low-rank path.

use super::ReferenceBackend;
use super::buffers::{Matrix, Packing};
use super::weights::FrozenLinear;
use crate::check::{length, shape};
use crate::contract::{LinearOps, LoraPath, Result, Target, check_lora_path};
use crate::{PackedLayout, Philox};

/// Sizes of a linear layer's operands.
#[derive(Clone, Copy, Debug)]
pub struct LinearShape {
    /// Rows of the input.
    pub rows: usize,
    /// Input channels.
    pub inp: usize,
    /// Output channels.
    pub out: usize,
}

/// A low-rank path.
#[derive(Clone, Copy, Debug)]
pub struct Lora<'a> {
    /// `[rank, in]`.
    pub a: &'a [f64],
    /// `[out, rank]`.
    pub b: &'a [f64],
    /// Rank.
    pub rank: usize,
    /// Factor on the path.
    pub scaling: f64,
    /// Factor on each element of the path's input, `[rows, in]`; all ones without dropout.
    pub mask: &'a [f64],
}

/// The factors of a dropout mask, `[tokens, channels]`: 0 or `1 / (1 - probability)`.
#[must_use]
pub fn dropout_mask(
    layout: &PackedLayout,
    channels: usize,
    probability: f32,
    seed: u64,
    step: u64,
    module: u32,
) -> Vec<f64> {
    let philox = Philox::dropout(seed, step);
    let probability = f64::from(probability);
    let mut mask = Vec::with_capacity(layout.tokens() * channels);
    for (sequence, bounds) in layout.bounds().windows(2).enumerate() {
        for offset in 0..bounds[1] - bounds[0] {
            let position = layout.first_positions()[sequence] + offset;
            for channel in 0..channels {
                let words = philox.mask((channel / 4) as u32, position, layout.samples()[sequence], module);
                let kept = f64::from(words[channel % 4]) >= probability * 2.0_f64.powi(32);
                mask.push(if kept { 1.0 / (1.0 - probability) } else { 0.0 });
            }
        }
    }
    mask
}

/// Row `i` of `a: [.., k]` times row `j` of `b: [.., k]`.
fn dot_rows(a: &[f64], i: usize, b: &[f64], j: usize, k: usize) -> f64 {
    (0..k).map(|x| a[i * k + x] * b[j * k + x]).sum()
}

/// `(y, down)`: `down = (mask x) Aᵀ`, `y = x Wᵀ + bias + scaling * down Bᵀ`.
#[must_use]
pub fn linear(
    shape: LinearShape,
    x: &[f64],
    weight: &[f64],
    bias: Option<&[f64]>,
    lora: Option<Lora<'_>>,
) -> (Vec<f64>, Vec<f64>) {
    let LinearShape { rows, inp, out } = shape;
    let mut y = vec![0.0; rows * out];
    let mut down = Vec::new();
    for t in 0..rows {
        for o in 0..out {
            y[t * out + o] = dot_rows(x, t, weight, o, inp) + bias.map_or(0.0, |bias| bias[o]);
        }
    }
    if let Some(lora) = lora {
        let masked: Vec<f64> = x.iter().zip(lora.mask).map(|(x, factor)| x * factor).collect();
        for t in 0..rows {
            for r in 0..lora.rank {
                down.push(dot_rows(&masked, t, lora.a, r, inp));
            }
            for o in 0..out {
                y[t * out + o] += lora.scaling * dot_rows(&down, t, lora.b, o, lora.rank);
            }
        }
    }
    (y, down)
}

/// Result of [`linear_backward`].
#[derive(Clone, Debug)]
pub struct LinearGradients {
    /// Of the input, `[rows, in]`.
    pub d_x: Vec<f64>,
    /// Of A, `[rank, in]`; empty without a path.
    pub d_a: Vec<f64>,
    /// Of B, `[out, rank]`; empty without a path.
    pub d_b: Vec<f64>,
}

/// Gradients of [`linear`].
#[must_use]
pub fn linear_backward(
    shape: LinearShape,
    d_y: &[f64],
    x: &[f64],
    weight: &[f64],
    lora: Option<Lora<'_>>,
) -> LinearGradients {
    let LinearShape { rows, inp, out } = shape;
    let mut d_x = vec![0.0; rows * inp];
    for t in 0..rows {
        for o in 0..out {
            for i in 0..inp {
                d_x[t * inp + i] += d_y[t * out + o] * weight[o * inp + i];
            }
        }
    }
    let Some(lora) = lora else { return LinearGradients { d_x, d_a: Vec::new(), d_b: Vec::new() } };
    let (mut d_a, mut d_b) = (vec![0.0; lora.rank * inp], vec![0.0; out * lora.rank]);
    for t in 0..rows {
        for r in 0..lora.rank {
            let down: f64 = (0..inp).map(|i| x[t * inp + i] * lora.mask[t * inp + i] * lora.a[r * inp + i]).sum();
            let mut d_down = 0.0;
            for o in 0..out {
                d_b[o * lora.rank + r] += lora.scaling * d_y[t * out + o] * down;
                d_down += lora.scaling * d_y[t * out + o] * lora.b[o * lora.rank + r];
            }
            for i in 0..inp {
                let factor = lora.mask[t * inp + i];
                d_a[r * inp + i] += d_down * x[t * inp + i] * factor;
                d_x[t * inp + i] += d_down * lora.a[r * inp + i] * factor;
            }
        }
    }
    LinearGradients { d_x, d_a, d_b }
}

impl LinearOps for ReferenceBackend {
    fn linear(
        &self,
        x: &Matrix,
        weight: &FrozenLinear,
        path: Option<(&LoraPath<'_, Self>, &mut Vec<f64>)>,
        y: &mut Matrix,
    ) -> Result<()> {
        shape("linear", "x", x, x.rows, weight.inp())?;
        shape("linear", "y", y, x.rows, weight.out())?;
        let (sizes, bias) = (sizes(x, weight), weight.bias.as_deref());
        let values = match path {
            None => linear(sizes, &x.values, &weight.weight.values, bias, None).0,
            Some((path, down)) => {
                check_path("linear", path, x, weight, down.len())?;
                let mask = mask(path, x);
                let path = Some(lora(path, &mask));
                let (values, saved) = linear(sizes, &x.values, &weight.weight.values, bias, path);
                *down = saved;
                values
            }
        };
        y.values = self.stored(values);
        Ok(())
    }

    /// Recomputes `drop(x) Aᵀ`, without `down`.
    fn linear_backward(
        &self,
        d_y: &Matrix,
        x: &Matrix,
        weight: &FrozenLinear,
        path: Option<(&LoraPath<'_, Self>, &Vec<f64>, &mut Vec<f64>)>,
        d_x: Option<Target<'_, Matrix>>,
    ) -> Result<()> {
        const OPERATION: &str = "linear_backward";
        shape(OPERATION, "x", x, x.rows, weight.inp())?;
        shape(OPERATION, "d_y", d_y, x.rows, weight.out())?;
        if let Some(Target::Overwrite(d_x) | Target::Add(d_x)) = &d_x {
            shape(OPERATION, "d_x", d_x, x.rows, weight.inp())?;
        }
        let sizes = sizes(x, weight);
        let gradients = match path {
            None => linear_backward(sizes, &d_y.values, &x.values, &weight.weight.values, None),
            Some((path, down, d_parameters)) => {
                check_path(OPERATION, path, x, weight, down.len())?;
                length(OPERATION, "d_parameters", d_parameters.len(), path.parameters.len())?;
                let mask = mask(path, x);
                let lora = Some(lora(path, &mask));
                let gradients = linear_backward(sizes, &d_y.values, &x.values, &weight.weight.values, lora);
                d_parameters[path.a.clone()].copy_from_slice(&gradients.d_a);
                d_parameters[path.b.clone()].copy_from_slice(&gradients.d_b);
                gradients
            }
        };
        if let Some(target) = d_x {
            self.give(gradients.d_x, target);
        }
        Ok(())
    }
}

/// Dropout factors of the path's input.
fn mask(path: &LoraPath<'_, ReferenceBackend>, x: &Matrix) -> Vec<f64> {
    match &path.dropout {
        None => vec![1.0; x.values.len()],
        Some(d) => dropout_mask(&d.packing.layout, x.cols, d.probability, d.seed, d.step, d.module),
    }
}

/// Converts the path for the reference's functions.
fn lora<'a>(path: &'a LoraPath<'_, ReferenceBackend>, mask: &'a [f64]) -> Lora<'a> {
    let (a, b) = (&path.parameters[path.a.clone()], &path.parameters[path.b.clone()]);
    Lora { a, b, rank: path.rank, scaling: f64::from(path.scaling), mask }
}

fn check_path(
    operation: &'static str,
    path: &LoraPath<'_, ReferenceBackend>,
    x: &Matrix,
    weight: &FrozenLinear,
    down: usize,
) -> Result<()> {
    let shape = (weight.out(), weight.inp());
    check_lora_path(operation, path, path.parameters.len(), shape, x.rows, Packing::tokens)?;
    length(operation, "down", down, x.rows * path.rank)
}

fn sizes(x: &Matrix, weight: &FrozenLinear) -> LinearShape {
    LinearShape { rows: x.rows, inp: weight.inp(), out: weight.out() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    fn linear_with_low_rank_path_and_dropout() {
        let mut source = Source::new(1);
        for (rows, inp, out, rank, probability) in
            [(1, 1, 1, 1, 0.0), (3, 5, 4, 2, 0.0), (7, 9, 3, 4, 0.3), (2, 3, 8, 1, 0.5)]
        {
            let shape = LinearShape { rows, inp, out };
            let (x, w, bias) = (source.reals(rows * inp), source.reals(out * inp), source.reals(out));
            let (a, b, d_y) = (source.reals(rank * inp), source.reals(out * rank), source.reals(rows * out));
            let layout = PackedLayout::new(&[rows as u32], &[5]);
            let mask = dropout_mask(&layout, inp, probability, 11, 3, 2);
            let path = Lora { a: &a, b: &b, rank, scaling: 1.7, mask: &mask };
            let g = linear_backward(shape, &d_y, &x, &w, Some(path));
            check("d_x", &x, &d_y, &g.d_x, |x| linear(shape, x, &w, Some(&bias), Some(path)).0);
            check("d_a", &a, &d_y, &g.d_a, |a| linear(shape, &x, &w, None, Some(Lora { a, ..path })).0);
            check("d_b", &b, &d_y, &g.d_b, |b| linear(shape, &x, &w, None, Some(Lora { b, ..path })).0);
            let plain = linear_backward(shape, &d_y, &x, &w, None);
            check("d_x without a path", &x, &d_y, &plain.d_x, |x| linear(shape, x, &w, None, None).0);
        }
    }
}
