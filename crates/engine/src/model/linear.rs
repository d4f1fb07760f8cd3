//! A linear layer: its frozen weight, the format and place in which that is kept, and its part of the adapter.

use super::batch::RowSet;
use super::context::{Backward, Forward};
use crate::WorkerError;
use crate::lora::Adapter;
use ballast_basemodel::{Elements, Tensor};
use ballast_kernels::{Backend, Encoded, FrozenWeight, LoraPath, Storage, Target};
use std::sync::Arc;

/// `y = x Wᵀ + bias`, plus the adapter's low-rank path if it has one here. Blocks never see how `W` is stored.
pub(super) struct Linear<B: Backend> {
    weight: B::Linear,
    /// Rows of `W`.
    pub(super) outputs: usize,
    /// Columns of `W`.
    pub(super) inputs: usize,
    /// Its number in the architecture's list, by which an adapter knows it; `None` for the head.
    number: Option<usize>,
}

/// What the backward pass reads of a linear layer, besides its input: `drop(x) Aᵀ`, if it has an adapter.
pub(super) struct Tape<B: Backend>(Option<B::Reals>);

impl<B: Backend> Linear<B> {
    /// Puts a weight on the device, in the device's own format.
    pub(super) fn place(
        backend: &B,
        weight: FrozenWeight,
        [outputs, inputs]: [usize; 2],
        bias: Option<&[f32]>,
        number: Option<usize>,
    ) -> Result<Self, WorkerError> {
        Ok(Self { weight: backend.pack_linear(weight, outputs, inputs, bias)?, outputs, inputs, number })
    }

    /// A head whose weight is the embedding table.
    pub(super) fn tied(backend: &B, table: &B::Embedding, [outputs, inputs]: [usize; 2]) -> Result<Self, WorkerError> {
        Ok(Self { weight: backend.tied_head(table)?, outputs, inputs, number: None })
    }

    /// The weight, for operations that fuse the head with a loss.
    pub(super) fn weight(&self) -> &B::Linear {
        &self.weight
    }

    pub(super) fn is_adapted_by(&self, adapter: &Adapter<'_, B>) -> bool {
        self.number.is_some_and(|number| adapter.layout.adapts(number))
    }

    pub(super) fn forward(
        &self,
        forward: &mut Forward<'_, B>,
        x: &B::Activations,
        rows: &RowSet<B>,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        forward.observer.before_linear(self, x)?;
        self.apply(forward.backend, forward.pass.adapter, x, rows)
    }

    /// [`Linear::forward`] outside of a pass.
    pub(super) fn apply(
        &self,
        backend: &B,
        adapter: Option<&Adapter<'_, B>>,
        x: &B::Activations,
        rows: &RowSet<B>,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        let mut y = backend.activations(rows.count, self.outputs)?;
        let path = self.path(adapter, rows);
        let mut down = path.as_ref().map(|path| backend.reals(rows.count * path.rank)).transpose()?;
        backend.linear(x, &self.weight, path.as_ref().zip(down.as_mut()), &mut y)?;
        Ok((y, Tape(down)))
    }

    /// Computes the gradient of its adapter, and that of its input if `d_x` is given.
    pub(super) fn backward(
        &self,
        backward: &mut Backward<'_, B>,
        d_y: &B::Activations,
        x: &B::Activations,
        tape: &Tape<B>,
        rows: &RowSet<B>,
        d_x: Option<Target<'_, B::Activations>>,
    ) -> Result<(), WorkerError> {
        let path = self.path(backward.pass.adapter, rows);
        let lora = path.as_ref().zip(tape.0.as_ref()).map(|(path, down)| (path, down, &mut *backward.gradient));
        if lora.is_some() || d_x.is_some() {
            backward.backend.linear_backward(d_y, x, &self.weight, lora, d_x)?;
        }
        Ok(())
    }

    /// The backward pass of linear layers that all read `x`, each given with the gradient of its output and its tape.
    /// Returns the gradient of `x` if it is `needed`: their sum, in this order.
    pub(super) fn backward_each<const N: usize>(
        backward: &mut Backward<'_, B>,
        linears: [(&Self, &B::Activations, &Tape<B>); N],
        x: &B::Activations,
        rows: &RowSet<B>,
        needed: bool,
    ) -> Result<Option<B::Activations>, WorkerError> {
        let first = linears.first().filter(|_| needed);
        let mut d_x = first.map(|(linear, ..)| backward.backend.activations(rows.count, linear.inputs)).transpose()?;
        for (index, (linear, d_y, tape)) in linears.into_iter().enumerate() {
            let target = d_x.as_mut().map(if index == 0 { Target::Overwrite } else { Target::Add });
            linear.backward(backward, d_y, x, tape, rows, target)?;
        }
        Ok(d_x)
    }

    fn path<'a>(&self, adapter: Option<&Adapter<'a, B>>, rows: &'a RowSet<B>) -> Option<LoraPath<'a, B>> {
        adapter?.path(self.number?, &rows.packing)
    }
}

/// A tensor of the model's files as a frozen weight. It stays in its format, and is read in place if possible.
pub(super) fn frozen(tensor: Tensor) -> FrozenWeight {
    let elements = match tensor.elements() {
        // Files are little-endian, like the supported processors.
        _ if cfg!(target_endian = "big") => None,
        Some(Elements::F32(bytes)) => FrozenWeight::new(bytes, Storage::F32),
        Some(Elements::Bf16(bytes)) => FrozenWeight::new(bytes, Storage::Bf16),
        None => None,
    };
    elements.unwrap_or_else(|| FrozenWeight::encoded(Arc::new(InFile(tensor))))
}

/// An encoded tensor of the model's files.
#[derive(Debug)]
struct InFile(Tensor);

impl Encoded for InFile {
    fn shape(&self) -> [usize; 2] {
        self.0.shape()
    }

    fn format(&self) -> String {
        self.0.format()
    }

    fn blocks(&self, row: usize) -> &[u8] {
        self.0.blocks(row)
    }

    fn decode(&self, row: usize, from: usize, out: &mut [f32]) {
        self.0.decode(row, from, out);
    }
}
