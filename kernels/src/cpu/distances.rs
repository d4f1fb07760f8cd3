//! Distances at the output head: to the logits of a reference model, and the earth mover's distance to a target.
//!
//! Their gradients with respect to the logits need sums over the whole vocabulary. So whole rows of logits are computed, for a chunk of rows
//! at a time: going through the vocabulary in blocks, as [`super::head`] does, would take more products.

use super::buffers::{IndexVector, Matrix, Vector};
use super::check::{below, length, shape};
use super::footprint::{CpuFootprint, bytes};
use super::head::stride;
use super::memory::Block;
use super::product::{Factor, MatMut, MatRef, Output, Store, Term};
use super::simd::{add_product, dot};
use super::weights::FrozenLinear;
use super::{CpuBackend, logit_rows, softcap};
use crate::contract::{DistanceOps, DistanceScratch, Divergence, Emd, Head, Result, check_distance, check_softcap};
use std::ops::Range;

/// Maximum number of logits of a chunk (but at least one row), and of its rows.
const LOGITS: usize = 8 << 20;
const ROWS: usize = 256;

fn chunk_rows(vocab: usize) -> usize {
    (LOGITS / vocab).clamp(1, ROWS)
}

/// Number of elements of the buffers of a [`Scratch`].
fn scratch(rows: usize, vocab: usize, hidden: usize, capped: bool) -> ([usize; 4], Option<usize>) {
    let rows = rows.min(chunk_rows(vocab));
    let logits = rows * stride(vocab);
    ([logits, logits, rows * hidden, vocab], capped.then_some(logits))
}

struct Scratch {
    /// The model's logits, and in the end their gradient.
    logits: Block,
    /// Another value for each logit.
    others: Block,
    /// A vector of the hidden size for each row.
    directions: Block,
    /// Of the head's rows.
    inverse_norms: Block,
    /// With a softcap, a copy of the model's logits: its gradient needs them.
    capped: Option<Block>,
}

impl Scratch {
    fn new(b: &CpuBackend, rows: usize, head: &FrozenLinear, capped: bool) -> Result<Self> {
        let (sizes, capped) = scratch(rows, head.out(), head.inp(), capped);
        let take = |len| b.memory.take(len, "logits");
        let [logits, others, directions, inverse_norms] = sizes.map(take);
        let capped = capped.map(take).transpose()?;
        Ok(Self { logits: logits?, others: others?, directions: directions?, inverse_norms: inverse_norms?, capped })
    }
}

/// Consecutive rows whose logits exist at the same time.
struct Chunk<'a> {
    b: &'a CpuBackend,
    head: &'a FrozenLinear,
    softcap: Option<f32>,
    rows: Range<usize>,
}

impl<'a> Chunk<'a> {
    fn all(b: &'a CpuBackend, head: &'a FrozenLinear, softcap: Option<f32>, rows: usize) -> impl Iterator<Item = Self> {
        let size = chunk_rows(head.out());
        (0..rows).step_by(size).map(move |first| Self { b, head, softcap, rows: first..rows.min(first + size) })
    }

    /// Its elements in a matrix of hidden states.
    fn elements(&self) -> Range<usize> {
        self.rows.start * self.head.inp()..self.rows.end * self.head.inp()
    }

    /// `out = cap(hidden Wᵀ + bias)`, and the same in `copy`.
    fn logits(&self, hidden: &Matrix, out: &mut Block, copy: Option<&mut Block>) {
        let store = self.head.bias.as_deref().map_or(Store::Overwrite, Store::Bias);
        self.product(hidden.view().part(self.elements()).factor(self.head.inp()), store, out);
        if let Some(cap) = self.softcap {
            let rows = out.as_mut_slice().chunks_mut(stride(self.head.out())).take(self.rows.len());
            self.b.threads.for_each(rows.collect(), |row| softcap::forward(&mut row[..self.head.out()], cap));
        }
        if let Some(copy) = copy {
            self.for_each_row([out, copy], self.rows.clone(), |row, copy, _| copy.copy_from_slice(row));
        }
    }

    /// Writes its rows of `d_hidden`, from the gradient of the logits. With a softcap, `capped` has the logits.
    fn backward(&self, d_logits: &mut Block, capped: Option<&mut Block>, d_hidden: &mut Matrix) {
        if let Some((cap, capped)) = self.softcap.zip(capped) {
            self.for_each_row([d_logits, capped], self.rows.clone(), |row, capped, _| {
                softcap::backward(row, capped, cap)
            });
        }
        self.product_back(d_logits, d_hidden.view_mut().part(self.elements()).output(self.head.inp()));
    }

    /// `out = directions Wᵀ`.
    fn project(&self, directions: &[f32], out: &mut Block) {
        self.product(MatRef::new(directions, self.rows.len(), self.head.inp()).into(), Store::Overwrite, out);
    }

    fn product(&self, x: Factor<'_>, store: Store<'_>, out: &mut Block) {
        let out = MatMut::strided(out.as_mut_slice(), self.rows.len(), self.head.out(), stride(self.head.out()));
        self.b.products(out, store, &[Term::new(x, self.head.weight.factor().t())]);
    }

    /// `out = x W`.
    fn product_back(&self, x: &Block, out: Output<'_>) {
        let x = MatRef::strided(x.as_slice(), self.rows.len(), self.head.out(), stride(self.head.out()));
        self.b.products(out, Store::Overwrite, &[Term::new(x, self.head.weight.factor())]);
    }

    /// Calls `work` with each row of both buffers, and with an item for that row.
    fn for_each_row<T: Send>(
        &self,
        buffers: [&mut Block; 2],
        items: impl IntoIterator<Item = T>,
        work: impl Fn(&mut [f32], &mut [f32], T) + Sync,
    ) {
        let vocab = self.head.out();
        let [logits, others] = buffers.map(|buffer| buffer.as_mut_slice().chunks_mut(stride(vocab)));
        self.b.threads.for_each(logits.zip(others).zip(items).collect(), |((logits, others), item)| {
            work(&mut logits[..vocab], &mut others[..vocab], item);
        });
    }
}

impl DistanceOps for CpuBackend {
    fn linear_divergence(
        &self,
        hidden: &Matrix,
        reference: &Matrix,
        head: Head<'_, Self>,
        kind: Divergence,
        losses: &mut Vector,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        let Head { weight: head, softcap } = head;
        let inp = head.inp();
        check_softcap("linear_divergence", softcap)?;
        check_distance("linear_divergence", hidden, inp, losses.len(), d_hidden)?;
        shape("linear_divergence", "reference", reference, hidden.rows, inp)?;
        let Scratch { logits, others, directions, capped, .. } =
            &mut Scratch::new(self, hidden.rows, head, softcap.is_some())?;
        for chunk in Chunk::all(self, head, softcap, hidden.rows) {
            let losses = &mut losses.data_mut()[chunk.rows.clone()];
            match kind {
                Divergence::Mse if softcap.is_some() => {
                    chunk.logits(hidden, logits, capped.as_mut());
                    chunk.logits(reference, others, None);
                    chunk.for_each_row([logits, others], losses, |row, reference, loss| {
                        add_product(row, -1.0, reference);
                        *loss = logit_rows::mean_square(row);
                    });
                }
                // Without a cap the logits are linear, so one product gives their differences.
                Divergence::Mse => {
                    let differences = &mut directions.as_mut_slice()[..chunk.elements().len()];
                    hidden.view().part(chunk.elements()).copy_to(differences);
                    let mut widened = vec![0.0; inp];
                    for (row, reference) in
                        differences.chunks_mut(inp).zip(reference.view().part(chunk.elements()).chunks(inp))
                    {
                        add_product(row, -1.0, reference.f32(&mut widened));
                    }
                    chunk.project(differences, logits);
                    chunk.for_each_row([logits, others], losses, |row, _, loss| *loss = logit_rows::mean_square(row));
                }
                Divergence::Kl => {
                    chunk.logits(hidden, logits, capped.as_mut());
                    chunk.logits(reference, others, None);
                    chunk.for_each_row([logits, others], losses, |row, reference, loss| {
                        *loss = logit_rows::kl(row, reference)
                    });
                }
            }
            chunk.backward(logits, capped.as_mut(), d_hidden);
        }
        Ok(())
    }

    /// Both kinds are multiples of `u · (E - e)`, where `u` is their gradient with respect to `E`: see [`Emd`].
    fn linear_emd(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &IndexVector,
        kind: Emd,
        distances: &mut Vector,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        let Head { weight: head, softcap } = head;
        let inp = head.inp();
        check_softcap("linear_emd", softcap)?;
        check_distance("linear_emd", hidden, inp, distances.len(), d_hidden)?;
        length("linear_emd", "targets", targets.values.len(), hidden.rows)?;
        below("linear_emd", "targets", &targets.values, head.out())?;
        let Scratch { logits, others, directions, inverse_norms, capped } =
            &mut Scratch::new(self, hidden.rows, head, softcap.is_some())?;
        let (directions, inverse_norms) = (directions.as_mut_slice(), inverse_norms.as_mut_slice());
        invert_norms(self, head, inverse_norms);
        for chunk in Chunk::all(self, head, softcap, hidden.rows) {
            let targets = || targets.values[chunk.rows.clone()].iter().map(|&target| target as usize);
            chunk.logits(hidden, logits, capped.as_mut());
            chunk.for_each_row([logits, others], targets(), |row, _, _| logit_rows::softmax(row));
            let multiple = match kind {
                Emd::LowerBound => {
                    chunk.for_each_row([logits, others], targets(), |row, out, target| {
                        logit_rows::emd_residuals(row, inverse_norms, target, out);
                    });
                    chunk.product_back(others, MatMut::new(directions, chunk.rows.len(), inp).into());
                    0.5
                }
                Emd::Exact => {
                    for (direction, target) in directions.chunks_mut(inp).zip(targets()) {
                        head.weight.scaled_row(target, -inverse_norms[target], direction);
                    }
                    1.0
                }
            };
            chunk.project(directions, others);
            let items = targets().zip(&mut distances.data_mut()[chunk.rows.clone()]);
            chunk.for_each_row([logits, others], items, |row, projections, (target, distance)| {
                *distance = multiple * logit_rows::mean_cost(row, projections, inverse_norms, target);
            });
            chunk.backward(logits, capped.as_mut(), d_hidden);
        }
        Ok(())
    }
}

/// `out[v] = 1 / ‖W[v]‖`.
fn invert_norms(b: &CpuBackend, head: &FrozenLinear, out: &mut [f32]) {
    let piece = b.threads.rows_per_piece(head.out(), head.inp());
    b.threads.for_each(out.chunks_mut(piece).enumerate().collect(), |(number, out)| {
        let mut row = vec![0.0; head.inp()];
        for (token, out) in (number * piece..).zip(out) {
            head.weight.scaled_row(token, 1.0, &mut row);
            *out = 1.0 / dot(&row, &row).sqrt().max(Emd::LEAST_NORM);
        }
    });
}

impl DistanceScratch for CpuFootprint {
    fn distances(&self, rows: usize, vocab: usize, hidden: usize, capped: bool) -> Vec<usize> {
        let (sizes, capped) = scratch(rows, vocab, hidden, capped);
        sizes.into_iter().chain(capped).map(bytes).collect()
    }
}
