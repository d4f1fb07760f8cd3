//! Frozen linear layers with their low-rank paths.
//!
//! Layer and low-rank path are one sum of products. A copy of the input with dropout exists only for a few rows at a time.

use super::CpuBackend;
use super::buffers::{Matrix, PackingTable, Vector};
use super::check::{length, shape};
use super::dropout::Mask;
use super::footprint::{CpuFootprint, bytes, larger};
use super::memory::Block;
use super::product::{Factor, MatMut, MatRef, Output, Panels, Parallelism, Store, Term};
use super::simd::scale_into;
use super::view::{View, ViewMut};
use super::weights::FrozenLinear;
use crate::contract::{LinearOps, LinearScratch, LoraPath, LowRank, Result, Target, check_lora_path};

/// Number of rows that are masked at a time.
const MASKED_ROWS: usize = 128;
/// Number of masked rows that are added to the gradient of `A` at a time.
const GRADIENT_ROWS: usize = 4 * MASKED_ROWS;

/// The low-rank path of a call, with checked shapes.
struct Adapter<'a> {
    a: &'a [f32],
    b: &'a [f32],
    rank: usize,
    scaling: f32,
    mask: Option<Mask<'a>>,
}

impl<'a> Adapter<'a> {
    fn new(
        operation: &'static str,
        path: &LoraPath<'a, CpuBackend>,
        weight: &FrozenLinear,
        rows: usize,
    ) -> Result<Self> {
        let all = path.parameters.data();
        let (shape, tokens) = ((weight.out(), weight.inp()), PackingTable::tokens);
        check_lora_path(operation, path, all.len(), shape, rows, tokens)?;
        Ok(Self {
            a: &all[path.a.clone()],
            b: &all[path.b.clone()],
            rank: path.rank,
            scaling: path.scaling,
            mask: path.dropout.as_ref().filter(|dropout| dropout.drops()).map(Mask::new),
        })
    }

    fn a(&self, inp: usize) -> MatRef<'a> {
        MatRef::new(self.a, self.rank, inp)
    }

    /// `scaling * B`, `[out, rank]`: a small copy, so that products need no scaling factor.
    fn scaled_b(&self, backend: &CpuBackend) -> Result<Block> {
        let mut scaled = backend.memory.take(self.b.len(), "a scaled low-rank matrix")?;
        scale_into(self.b, self.scaling, scaled.as_mut_slice());
        Ok(scaled)
    }
}

impl LinearOps for CpuBackend {
    fn linear(
        &self,
        x: &Matrix,
        weight: &FrozenLinear,
        lora: Option<(&LoraPath<'_, Self>, &mut Vector)>,
        y: &mut Matrix,
    ) -> Result<()> {
        let (rows, inp, out) = (x.rows, weight.inp(), weight.out());
        shape("linear", "x", x, rows, inp)?;
        shape("linear", "y", y, rows, out)?;
        let Some((path, down)) = lora else {
            base(self, x.factor(), weight, None, y.output());
            return Ok(());
        };
        let adapter = Adapter::new("linear", path, weight, rows)?;
        length("linear", "down", down.len(), rows * adapter.rank)?;
        project_down(self, x, &adapter, down.data_mut())?;
        let (down, up) = (MatRef::new(down.data(), rows, adapter.rank), adapter.scaled_b(self)?);
        let up = MatRef::new(up.as_slice(), out, adapter.rank);
        base(self, x.factor(), weight, Some([down, up]), y.output());
        Ok(())
    }

    fn linear_backward(
        &self,
        d_y: &Matrix,
        x: &Matrix,
        weight: &FrozenLinear,
        lora: Option<(&LoraPath<'_, Self>, &Vector, &mut Vector)>,
        d_x: Option<Target<'_, Matrix>>,
    ) -> Result<()> {
        let (rows, inp, out) = (x.rows, weight.inp(), weight.out());
        shape("linear_backward", "x", x, rows, inp)?;
        shape("linear_backward", "d_y", d_y, rows, out)?;
        let d_x = d_x.map(open);
        if let Some((_, d_x)) = &d_x {
            shape("linear_backward", "d_x", d_x, rows, inp)?;
        }
        let Some((path, down, d_parameters)) = lora else {
            if let Some((store, d_x)) = d_x {
                base_gradient(self, d_y.factor(), weight, None, store, d_x.output());
            }
            return Ok(());
        };
        let adapter = Adapter::new("linear_backward", path, weight, rows)?;
        length("linear_backward", "down", down.len(), rows * adapter.rank)?;
        length("linear_backward", "d_parameters", d_parameters.len(), path.parameters.len())?;
        let d_parameters = d_parameters.data_mut();
        gradient_of_b(self, d_y, down, &adapter, &mut d_parameters[path.b.clone()])?;
        let mut d_down = self.memory.take(rows * adapter.rank, "the gradient of a low-rank projection")?;
        {
            let up = adapter.scaled_b(self)?;
            let d_down = MatMut::new(d_down.as_mut_slice(), rows, adapter.rank);
            let up = MatRef::new(up.as_slice(), out, adapter.rank);
            self.products(d_down, Store::Overwrite, &[Term::new(d_y.factor(), up)]);
        }
        let d_down = MatRef::new(d_down.as_slice(), rows, adapter.rank);
        gradient_of_a(self, x, &adapter, d_down, &mut d_parameters[path.a.clone()])?;
        match (d_x, adapter.mask) {
            (None, _) => Ok(()),
            (Some((store, d_x)), None) => {
                let low_rank = Term::precise(d_down, adapter.a(inp));
                base_gradient(self, d_y.factor(), weight, Some(low_rank), store, d_x.output());
                Ok(())
            }
            (Some((store, d_x)), Some(mask)) => {
                base_gradient(self, d_y.factor(), weight, None, store, d_x.output());
                add_masked_gradient(self, &adapter, mask, d_down, d_x)
            }
        }
    }
}

/// `y = x Wᵀ + bias`, and what a low-rank path adds: the product of `down`, `[T, rank]`, and `upᵀ`, `[rank, out]`.
pub(crate) fn base(
    b: &CpuBackend,
    x: Factor<'_>,
    weight: &FrozenLinear,
    low_rank: Option<[MatRef<'_>; 2]>,
    mut y: Output<'_>,
) {
    if x.shape().0 == 1 {
        y.set_first_row(&of_vector(b, &x.first_row(), weight, low_rank));
        return;
    }
    let store = weight.bias.as_ref().map_or(Store::Overwrite, |bias| Store::Bias(bias));
    let suited = weight.panels.as_ref().filter(|_| Panels::suit(b.isa, x.shape().0, weight.out(), weight.inp()));
    let frozen = Term::new(x, suited.map_or_else(|| weight.weight.factor().t(), Factor::Panels));
    match low_rank {
        None => b.products(y, store, &[frozen]),
        Some([down, up]) => b.products(y, store, &[frozen, Term::precise(down, up.t())]),
    }
}

/// A single row, as in decoding. Memory bandwidth is the limit, so every thread reads a part of the weight.
fn of_vector(b: &CpuBackend, x: &[f32], weight: &FrozenLinear, low_rank: Option<[MatRef<'_>; 2]>) -> Vec<f32> {
    let mut y = vec![0.0; weight.out()];
    let piece = b.threads.rows_per_piece(weight.out(), weight.inp());
    b.threads.for_each(y.chunks_mut(piece).enumerate().collect(), |(index, y): (usize, &mut [f32])| {
        let mut scratch = vec![0.0; weight.inp()];
        for (offset, y) in y.iter_mut().enumerate() {
            let row = index * piece + offset;
            let bias = weight.bias.as_ref().map_or(0.0, |bias| f64::from(bias[row]));
            let added: f64 =
                low_rank.iter().flat_map(|[down, up]| down.row(0).iter().zip(up.row(row))).map(product).sum();
            *y = (f64::from(weight.weight.dot_row(row, x, &mut scratch)) + bias + added) as f32;
        }
    });
    y
}

/// Exact.
fn product((a, b): (&f32, &f32)) -> f64 {
    f64::from(*a) * f64::from(*b)
}

/// `down = drop(x) Aᵀ`.
fn project_down(b: &CpuBackend, x: &Matrix, adapter: &Adapter<'_>, down: &mut [f32]) -> Result<()> {
    let (rows, inp, rank) = (x.rows, x.cols, adapter.rank);
    let Some(mask) = adapter.mask else {
        b.products(MatMut::new(down, rows, rank), Store::Overwrite, &[Term::new(x.factor(), adapter.a(inp).t())]);
        return Ok(());
    };
    let items = x.view().chunks(MASKED_ROWS * inp).zip(down.chunks_mut(MASKED_ROWS * rank)).enumerate().collect();
    b.threads.try_for_each(items, |(piece, (x, down)): (usize, (View<'_>, &mut [f32]))| {
        let count = x.len() / inp;
        let mut dropped = b.memory.take(x.len(), "a masked piece of activations")?;
        mask.apply(piece * MASKED_ROWS, x, inp, dropped.as_mut_slice());
        let dropped = MatRef::new(dropped.as_slice(), count, inp);
        b.product(
            Parallelism::OneThread,
            MatMut::new(down, count, rank),
            Store::Overwrite,
            Term::new(dropped, adapter.a(inp).t()),
        );
        Ok(())
    })
}

/// `d_x = d_y W` and what a low-rank path adds, or adds them to it.
fn base_gradient(
    b: &CpuBackend,
    d_y: Factor<'_>,
    weight: &FrozenLinear,
    low_rank: Option<Term<'_>>,
    store: Store<'_>,
    d_x: Output<'_>,
) {
    let frozen = Term::new(d_y, weight.weight.factor());
    match low_rank {
        None => b.products(d_x, store, &[frozen]),
        Some(low_rank) => b.products(d_x, store, &[frozen, low_rank]),
    }
}

/// The matrix of a target, and whether to overwrite it or to add to it.
pub(crate) fn open(target: Target<'_, Matrix>) -> (Store<'static>, &mut Matrix) {
    match target {
        Target::Overwrite(matrix) => (Store::Overwrite, matrix),
        Target::Add(matrix) => (Store::Add, matrix),
    }
}

/// `d_b = scaling * d_yᵀ down`, computed as its transpose: `d_y` is then read along its rows.
fn gradient_of_b(b: &CpuBackend, d_y: &Matrix, down: &Vector, adapter: &Adapter<'_>, d_b: &mut [f32]) -> Result<()> {
    let (rank, out) = (adapter.rank, d_y.cols);
    let mut transposed = b.memory.take(d_b.len(), "the gradient of a low-rank path")?;
    let down = MatRef::new(down.data(), d_y.rows, rank);
    let target = MatMut::new(transposed.as_mut_slice(), rank, out);
    b.products(target, Store::Overwrite, &[Term::new(down.t(), d_y.factor())]);
    for (row, d_b) in d_b.chunks_exact_mut(rank).enumerate() {
        let column = transposed.as_slice()[row..].iter().step_by(out);
        d_b.iter_mut().zip(column).for_each(|(d_b, value)| *d_b = adapter.scaling * value);
    }
    Ok(())
}

/// `d_a = d_downᵀ drop(x)`. With dropout, a few rows at a time are masked and added in order.
fn gradient_of_a(b: &CpuBackend, x: &Matrix, adapter: &Adapter<'_>, d_down: MatRef<'_>, d_a: &mut [f32]) -> Result<()> {
    let (rows, inp, rank) = (x.rows, x.cols, adapter.rank);
    let Some(mask) = adapter.mask else {
        b.products(MatMut::new(d_a, rank, inp), Store::Overwrite, &[Term::new(d_down.t(), x.factor())]);
        return Ok(());
    };
    let mut dropped = b.memory.take(GRADIENT_ROWS.min(rows) * inp, "a masked piece of activations")?;
    for (piece, x) in x.view().chunks(GRADIENT_ROWS * inp).enumerate() {
        let dropped = &mut dropped.as_mut_slice()[..x.len()];
        let items = x.chunks(MASKED_ROWS * inp).zip(dropped.chunks_mut(MASKED_ROWS * inp)).enumerate().collect();
        b.threads.for_each(items, |(part, (x, dropped)): (usize, (View<'_>, &mut [f32]))| {
            mask.apply(piece * GRADIENT_ROWS + part * MASKED_ROWS, x, inp, dropped);
        });
        let store = if piece == 0 { Store::Overwrite } else { Store::Add };
        let count = x.len() / inp;
        let d_down = d_down.some_rows(piece * GRADIENT_ROWS..piece * GRADIENT_ROWS + count);
        let term = Term::new(d_down.t(), MatRef::new(dropped, count, inp));
        b.products(MatMut::new(&mut *d_a, rank, inp), store, &[term]);
    }
    Ok(())
}

/// `d_x += mask * (d_down A)`.
fn add_masked_gradient(
    b: &CpuBackend,
    adapter: &Adapter<'_>,
    mask: Mask<'_>,
    d_down: MatRef<'_>,
    d_x: &mut Matrix,
) -> Result<()> {
    let inp = d_x.cols;
    let items = d_x.view_mut().chunks(MASKED_ROWS * inp).enumerate().collect();
    b.threads.try_for_each(items, |(piece, d_x): (usize, ViewMut<'_>)| {
        let (first, count) = (piece * MASKED_ROWS, d_x.len() / inp);
        let mut through = b.memory.take(d_x.len(), "a masked piece of gradients")?;
        let term = Term::precise(d_down.some_rows(first..first + count), adapter.a(inp));
        b.product(Parallelism::OneThread, MatMut::new(through.as_mut_slice(), count, inp), Store::Overwrite, term);
        mask.add(first, through.as_slice(), inp, d_x);
        Ok(())
    })
}

impl LinearScratch for CpuFootprint {
    fn linear(&self, path: &LowRank) -> Vec<usize> {
        let (piece, scaled_b) = (MASKED_ROWS.min(path.rows), bytes(path.out * path.rank));
        let masked = if path.drops { bytes(piece * path.inp) } else { 0 };
        larger(self.each_thread(path.rows.div_ceil(piece), &[masked]), vec![scaled_b])
    }

    fn linear_backward(&self, path: &LowRank) -> Vec<usize> {
        let d_down = bytes(path.rows * path.rank);
        let of_a = if path.drops { bytes(GRADIENT_ROWS.min(path.rows) * path.inp) } else { 0 };
        [vec![d_down], larger(vec![of_a], self.linear(path))].concat()
    }
}
