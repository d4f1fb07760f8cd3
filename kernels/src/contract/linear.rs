//! Frozen linear layers with their low-rank path, forward and backward.

use super::{Backend, Buffers, FrozenWeights, Result, Target};
use crate::check::{ensure, length};
use std::ops::Range;

/// Frozen linear layers with their low-rank path, forward and backward.
pub trait LinearOps: FrozenWeights {
    /// A frozen linear layer with its low-rank path (Hu et al., 2106.09685), as one operation:
    /// `y = x Wᵀ + bias + scaling * (drop(x) Aᵀ) Bᵀ`; `x: [T, in]`, `y: [T, out]`.
    ///
    /// With a `lora` path, `down: [T * rank]` receives `drop(x) Aᵀ` for the backward pass.
    fn linear(
        &self,
        x: &Self::Activations,
        weight: &Self::Linear,
        lora: Option<(&LoraPath<'_, Self>, &mut Self::Reals)>,
        y: &mut Self::Activations,
    ) -> Result<()>;

    /// Gradients of [`LinearOps::linear`]. The gradient of `W` is never computed.
    ///
    /// With a `lora` path and its saved `down`, the ranges `path.a` and `path.b` of `d_parameters` are overwritten:
    /// `dB = scaling * dyᵀ down`, `dA = (scaling * dy B)ᵀ drop(x)`.
    /// `d_x`, when wanted, receives `dy W + drop'(scaling * dy B A)`.
    #[allow(clippy::type_complexity)]
    fn linear_backward(
        &self,
        d_y: &Self::Activations,
        x: &Self::Activations,
        weight: &Self::Linear,
        lora: Option<(&LoraPath<'_, Self>, &Self::Reals, &mut Self::Reals)>,
        d_x: Option<Target<'_, Self::Activations>>,
    ) -> Result<()>;
}

/// The low-rank path of one linear layer. Its parameters are ranges of one flat vector.
pub struct LoraPath<'a, B: Buffers> {
    /// All adapter parameters.
    pub parameters: &'a B::Reals,
    /// `A: [rank, in]`, row-major.
    pub a: Range<usize>,
    /// `B: [out, rank]`, row-major.
    pub b: Range<usize>,
    /// Rank of the path.
    pub rank: usize,
    /// Scaling factor of the path.
    pub scaling: f32,
    /// Dropout of the path's input, in training.
    pub dropout: Option<Dropout<'a, B>>,
}

/// A dropout mask. It is a pure function of (seed, step, sample, module, position, channel), and does not depend on rank, packing or order.
/// Kept channels are scaled by `1 / (1 - probability)`.
///
/// The mask word of channel `c` is word `c % 4` of `Philox4x32-10(counter = [c / 4, position, sample, module], key = [seed ^ (seed >> 32),
/// step])`, where 64-bit values are truncated to their low 32 bits (defined in [`crate::Philox::dropout`]). The channel is kept if `word >=
/// probability * 2^32`.
pub struct Dropout<'a, B: Buffers> {
    /// Probability that a channel is dropped, in `[0, 1)`.
    pub probability: f32,
    /// The run's seed.
    pub seed: u64,
    /// Optimizer step, from 1.
    pub step: u64,
    /// Number of the adapted module in the model's order: layer and projection.
    pub module: u32,
    /// Sample and position of each row.
    pub packing: &'a B::Packing,
}

impl<B: Buffers> Dropout<'_, B> {
    /// Whether any channel is dropped.
    pub(crate) fn drops(&self) -> bool {
        self.probability > 0.0
    }

    /// Channels with a smaller mask word are dropped.
    pub(crate) fn threshold(&self) -> u64 {
        (f64::from(self.probability) * 4_294_967_296.0).ceil() as u64
    }

    /// Scaling factor of kept channels.
    pub(crate) fn keep_scale(&self) -> f32 {
        (1.0 / (1.0 - f64::from(self.probability))) as f32
    }
}

/// A frozen layer `[out, inp]` with a low-rank path, over `rows` rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LowRank {
    /// Rows of activations.
    pub rows: usize,
    /// Input columns.
    pub inp: usize,
    /// Output columns.
    pub out: usize,
    /// Rank of the path.
    pub rank: usize,
    /// Whether some of its input is dropped.
    pub drops: bool,
}

/// The part of a [`Footprint`](crate::Footprint) for [`LinearOps`].
pub trait LinearScratch {
    /// Scratch memory of [`LinearOps::linear`]; rank 0 means no low-rank path.
    fn linear(&self, path: &LowRank) -> Vec<usize>;

    /// Scratch memory of [`LinearOps::linear_backward`], likewise.
    fn linear_backward(&self, path: &LowRank) -> Vec<usize>;
}

/// Checks that the low-rank path of a layer `[out, inp]` lies within `parameters` elements, and that its dropout probability is below 1.
/// `masked_rows` is the number of rows in the dropout's packing.
pub(crate) fn check_lora_path<B: Backend>(
    operation: &'static str,
    path: &LoraPath<'_, B>,
    parameters: usize,
    (out, inp): (usize, usize),
    rows: usize,
    masked_rows: impl Fn(&B::Packing) -> usize,
) -> Result<()> {
    ensure(path.rank > 0, operation, || "rank is 0".into())?;
    length(operation, "A", path.a.len(), path.rank * inp)?;
    length(operation, "B", path.b.len(), path.rank * out)?;
    ensure(path.a.end <= parameters && path.b.end <= parameters, operation, || {
        format!("A {:?} or B {:?} is outside {parameters} parameters", path.a, path.b)
    })?;
    let Some(dropout) = path.dropout.as_ref().filter(|dropout| dropout.drops()) else { return Ok(()) };
    ensure(dropout.probability < 1.0, operation, || format!("dropout probability {}", dropout.probability))?;
    length(operation, "the packing of the dropout mask", masked_rows(dropout.packing), rows)
}
