//! Distances at the output head: to the logits of a reference model, and the earth mover's distance to a target.
//!
//! Chunks of rows and products have the shapes of those of [`head`], so the fingerprint covers their algorithms.

use super::blas::View;
use super::buffers::{IndexVector, Matrix, Vector};
use super::check::{length, shape};
use super::memory::Buffer;
use super::team::{self, Team};
use super::weights::FrozenLinear;
use super::{Arg, CudaBackend, CudaFootprint, Grid, Storage, head, linear, rows};
use crate::contract::{DistanceOps, DistanceScratch, Divergence, Emd, Head, Result, check_distance, check_softcap};

const FILE: &str = "distances";

/// Bytes of the buffers of a [`Scratch`].
fn scratch(rows: usize, vocab: usize, hidden: usize, storage: Storage) -> ([usize; 4], Option<usize>) {
    let head::Scratch { rows, logits, gradients } = head::Scratch::new(rows, vocab, storage, true);
    ([logits, logits, rows * hidden * storage.bytes(), vocab * size_of::<f32>()], gradients)
}

struct Scratch {
    logits: Buffer,
    /// Another f32 for each logit.
    others: Buffer,
    /// A vector of the hidden size for each row.
    directions: Buffer,
    /// Of the head's rows.
    inverse_norms: Buffer,
    /// A bf16 for each logit, if that is the storage type.
    narrow: Option<Buffer>,
}

impl Scratch {
    fn new(b: &CudaBackend, rows: usize, head: &FrozenLinear) -> Result<Self> {
        let (sizes, narrow) = scratch(rows, head.out(), head.inp(), b.storage());
        let take = |bytes| b.scratch(bytes, "logits");
        let [logits, others, directions, inverse_norms] = sizes.map(take);
        let narrow = narrow.map(take).transpose()?;
        Ok(Self { logits: logits?, others: others?, directions: directions?, inverse_norms: inverse_norms?, narrow })
    }

    /// For a value of the storage type for each logit. With f32 storage, they overwrite `others`.
    fn stored(&self) -> &Buffer {
        self.narrow.as_ref().unwrap_or(&self.others)
    }
}

/// Consecutive rows whose logits exist at the same time.
struct Chunk<'a> {
    b: &'a CudaBackend,
    head: &'a FrozenLinear,
    softcap: Option<f32>,
    first: usize,
    count: usize,
}

impl<'a> Chunk<'a> {
    fn all(
        b: &'a CudaBackend,
        head: &'a FrozenLinear,
        softcap: Option<f32>,
        rows: usize,
    ) -> impl Iterator<Item = Self> {
        let size = head::chunk_rows(head.out(), b.storage());
        (0..rows).step_by(size).map(move |first| Self { b, head, softcap, first, count: size.min(rows - first) })
    }

    /// Its rows of a matrix of hidden states.
    fn of(&self, matrix: &Matrix) -> View {
        head::rows(self.b, matrix, self.first, self.count)
    }

    fn directions(&self, buffer: &Buffer) -> View {
        View::new(buffer.ptr(), self.count, self.head.inp(), self.b.storage())
    }

    /// `out = cap(hidden Wᵀ + bias)`.
    fn logits(&self, hidden: &Matrix, out: &Buffer) -> Result<()> {
        self.product(self.of(hidden), self.head.bias_for(Storage::F32), out)?;
        head::cap(self.b, out.into(), self.count * self.head.out(), self.softcap)
    }

    /// `out = directions Wᵀ`.
    fn project(&self, directions: &Buffer, out: &Buffer) -> Result<()> {
        self.product(self.directions(directions), None, out)
    }

    fn product(&self, x: View, bias: Option<u64>, out: &Buffer) -> Result<()> {
        let out = View::new(out.ptr(), self.count, self.head.out(), Storage::F32);
        self.b.product(&linear::product(x, self.head.weight.view(self.b), bias, out))
    }

    /// `out = x W`.
    fn product_back(&self, x: &Buffer, out: View) -> Result<()> {
        let x = View::new(x.ptr(), self.count, self.head.out(), self.b.storage());
        head::products_back(x, self.head.weight.view(self.b), out).try_for_each(|product| self.b.product(&product))
    }

    /// Launches a kernel with a block for each row.
    fn launch(&self, kernel: &str, args: &[Arg]) -> Result<()> {
        self.b.launch(FILE, kernel, true, Grid::rows(self.count, head::THREADS), args)
    }
}

impl DistanceOps for CudaBackend {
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
        check_softcap("linear_divergence", softcap)?;
        check_distance("linear_divergence", hidden, head.inp(), losses.len(), d_hidden)?;
        shape("linear_divergence", "reference", reference, hidden.rows, hidden.cols)?;
        let scratch = Scratch::new(self, hidden.rows, head)?;
        let Scratch { logits, others, directions, .. } = &scratch;
        let (stored, vocab, cap) = (scratch.stored(), Arg::U32(head.out() as u32), head::cap_argument(softcap));
        for chunk in Chunk::all(self, head, softcap, hidden.rows) {
            let out = Arg::Ptr(losses.at(chunk.first));
            if kind == Divergence::Mse && softcap.is_none() {
                // Without a cap the logits are linear, so one product gives their differences.
                let [x, y] = [hidden, reference].map(|matrix| Arg::Ptr(chunk.of(matrix).ptr));
                let len = chunk.count * hidden.cols;
                let args = [x, y, directions.into(), (len as u64).into()];
                self.launch(FILE, "subtract", true, Grid::elements(len, team::THREADS), &args)?;
                chunk.project(directions, logits)?;
            } else {
                chunk.logits(hidden, logits)?;
                chunk.logits(reference, others)?;
            }
            let kernel = match kind {
                Divergence::Mse => "mean_square",
                Divergence::Kl => "kl_divergence",
            };
            chunk.launch(kernel, &[logits.into(), others.into(), out, stored.into(), vocab, cap])?;
            chunk.product_back(stored, chunk.of(d_hidden))?;
        }
        Ok(())
    }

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
        check_softcap("linear_emd", softcap)?;
        check_distance("linear_emd", hidden, head.inp(), distances.len(), d_hidden)?;
        length("linear_emd", "targets", targets.len, hidden.rows)?;
        targets.below("linear_emd", "targets", head.out())?;
        let scratch = Scratch::new(self, hidden.rows, head)?;
        let Scratch { logits, others, directions, inverse_norms, .. } = &scratch;
        let (stored, vocab, cap) = (scratch.stored(), Arg::U32(head.out() as u32), head::cap_argument(softcap));
        invert_norms(self, head, inverse_norms)?;
        for chunk in Chunk::all(self, head, softcap, hidden.rows) {
            let targets = Arg::Ptr(targets.buffer.ptr() + (chunk.first * size_of::<u32>()) as u64);
            chunk.logits(hidden, logits)?;
            match kind {
                Emd::LowerBound => {
                    chunk.launch(
                        "emd_residuals",
                        &[logits.into(), inverse_norms.into(), targets, stored.into(), vocab],
                    )?;
                    chunk.product_back(stored, chunk.directions(directions))?;
                }
                Emd::Exact => {
                    rows::scaled_gather(self, head.weight.data.ptr(), targets, 1.0, chunk.directions(directions))?
                }
            }
            chunk.project(directions, others)?;
            let (out, exact) = (Arg::Ptr(distances.at(chunk.first)), Arg::U32((kind == Emd::Exact).into()));
            let args =
                [logits.into(), others.into(), inverse_norms.into(), targets, out, stored.into(), vocab, exact, cap];
            chunk.launch("emd", &args)?;
            chunk.product_back(stored, chunk.of(d_hidden))?;
        }
        Ok(())
    }
}

/// `out[v] = 1 / ‖W[v]‖`.
fn invert_norms(b: &CudaBackend, head: &FrozenLinear, out: &Buffer) -> Result<()> {
    let team = Team::new(head.inp(), b.storage());
    let [rows, cols] = [head.out(), head.inp()].map(|len| Arg::U32(len as u32));
    let args = [Arg::Ptr(head.weight.data.ptr()), out.into(), rows, cols, Emd::LEAST_NORM.into(), team.bits.into()];
    b.launch(FILE, "invert_norms", true, team.grid(head.out(), 1), &args)
}

impl DistanceScratch for CudaFootprint {
    fn distances(&self, rows: usize, vocab: usize, hidden: usize, _: bool) -> Vec<usize> {
        let (sizes, narrow) = scratch(rows, vocab, hidden, self.storage);
        sizes.into_iter().chain(narrow).collect()
    }
}
