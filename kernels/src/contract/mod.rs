//! The operations that every backend provides.

mod buffers;
mod decoding;
mod frozen_weights;
mod layers;
mod optimization;

pub use buffers::Buffers;
pub use decoding::Decoding;
pub use frozen_weights::FrozenWeights;
pub use layers::Layers;
pub use optimization::Optimization;

use crate::KernelError;
use std::ops::Range;

/// Result of a backend operation.
pub(crate) type Result<T> = std::result::Result<T, KernelError>;

/// A device with all operations that LoRA training of a decoder needs. Its methods are in the traits that it combines, one for each family
/// of operations.
///
/// # Buffers
/// A buffer can be used only with the backend that created it. Dropping it frees its memory. Matrices are row-major. `T` is the number of
/// tokens of a micro-batch, `H` the hidden size, `N` a number of loss positions. Outputs (`&mut`) are overwritten, unless the operation
/// says that it adds. Operands never alias.
///
/// # Order
/// Calls take effect in order, as on one stream. `read_*` and [`Backend::synchronize`] wait for them.
///
/// # Errors
/// Every operation returns [`KernelError::Shape`] when the shapes of its operands do not match, with the operation and the shapes;
/// [`KernelError::OutOfMemory`] when the device has too little memory; and [`KernelError::Device`] when the device fails.
pub trait Backend: Layers + Decoding + Optimization {
    /// "cpu" or "cuda".
    fn name(&self) -> &'static str;

    /// Describes everything that can change the bits of results: instruction set, libraries, block sizes. Backends with equal descriptions
    /// give equal bits. Part of the numerics fingerprint; to be called after all weights are loaded.
    ///
    /// # Errors
    /// [`KernelError::Device`] when the device or one of its libraries fails.
    fn arithmetic(&self) -> Result<String>;

    /// Whether the sequences of a [`PackedLayout`](crate::PackedLayout) may share a prefix. Every sequence then attends to it, and its
    /// gradient is the sum over the sequences, in their order. Other backends refuse such a layout in [`Buffers::upload_packing`].
    fn shares_prefixes(&self) -> bool {
        false
    }

    /// Waits until all earlier calls have taken effect.
    fn synchronize(&self) -> Result<()>;
}

/// The target of a gradient, with what happens to its content.
#[derive(Debug)]
pub enum Target<'a, T> {
    /// Overwrites the content.
    Overwrite(&'a mut T),
    /// Adds to the content.
    Add(&'a mut T),
}

/// The output head. Its logits are `cap(hidden Wᵀ + bias)`, in every operation that takes it.
pub struct Head<'a, B: FrozenWeights> {
    /// `W: [vocab, H]`, and the bias.
    pub weight: &'a B::Linear,
    /// With `c`, which must be finite and positive, `cap(z) = c * tanh(z / c)` (Gemma 2, 2408.00118). Otherwise `cap(z) = z`.
    pub softcap: Option<f32>,
}

impl<'a, B: FrozenWeights> Head<'a, B> {
    /// A head without a softcap.
    #[must_use]
    pub fn uncapped(weight: &'a B::Linear) -> Self {
        Self { weight, softcap: None }
    }
}

// Not derived, because that would require `B: Copy`.
impl<B: FrozenWeights> Copy for Head<'_, B> {}

impl<B: FrozenWeights> Clone for Head<'_, B> {
    fn clone(&self) -> Self {
        *self
    }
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

/// A range of a flat vector, with its fixed-point exponent. The segments of a call ascend and do not overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Elements.
    pub range: Range<usize>,
    /// Values are stored as `round(value * 2^exponent)`.
    pub exponent: i32,
}

/// Consecutive segments of a flat vector whose sums are in a separate vector, so that they can be reduced separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket<'a> {
    /// All segments of the flat vector.
    pub segments: &'a [Segment],
    /// Indices of the bucket's segments.
    pub members: Range<usize>,
    /// Elements of the flat vector that the bucket covers: its segments, and any elements between them.
    pub elements: Range<usize>,
}

impl<'a> Bucket<'a> {
    /// The bucket of all segments of a vector of `len` elements.
    #[must_use]
    pub fn whole(segments: &'a [Segment], len: usize) -> Self {
        Self { segments, members: 0..segments.len(), elements: 0..len }
    }
}

/// Flag of [`Optimization::accumulate_fixed`]: a NaN or an infinity.
pub const FLAG_NOT_FINITE: i64 = i64::MAX;

/// Shape of an attention layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AttentionShape {
    /// Query heads.
    pub heads: usize,
    /// Key/value heads; divides `heads`.
    pub kv_heads: usize,
    /// Number of channels per head.
    pub head_dim: usize,
    /// Scaling factor of the scores, usually `1 / sqrt(head_dim)`.
    pub scale: f32,
    /// A token attends to itself and the `window - 1` tokens before it; `None` for all tokens before it.
    pub window: Option<usize>,
}

/// How the weight of a norm is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NormKind {
    /// Multiply by the weight.
    Plain,
    /// Multiply by one plus the weight (Gemma).
    UnitOffset,
}

/// Activation of a gated MLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatedActivation {
    /// `x * sigmoid(x)`.
    Silu,
    /// GELU, tanh approximation.
    GeluTanh,
}

/// Direction of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Rotates by the angle.
    Forward,
    /// Rotates by minus the angle.
    Backward,
}

/// How the logits of a model are compared with those of a reference model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// The mean over the vocabulary of the squared differences.
    Mse,
    /// `KL(reference ‖ model)` of the distributions, in nats.
    Kl,
}

/// A form of the earth mover's distance to one target token (Lu et al., 2412.06843). Moving probability between tokens costs the cosine
/// distance of their rows of the head. With rows of unit length, `e` is the target's row and `E` the mean row under the predicted
/// distribution. Rows of zeros stay zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emd {
    /// `‖E - e‖² / 2`: a reconstruction of the paper's bound.
    LowerBound,
    /// `e · (e - E)`, which is `1 - e · E`. For one target, the upper bound of EMO (Ren et al., 2310.04691) is the same.
    Exact,
}

impl Emd {
    /// Rows of the head are divided by their norm, but by no less than this.
    pub(crate) const LEAST_NORM: f32 = 1e-8;
}

/// Settings of one AdamW update.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AdamW {
    /// Learning rate of this step.
    pub learning_rate: f64,
    /// Decay of the first moment.
    pub beta1: f64,
    /// Decay of the second moment.
    pub beta2: f64,
    /// Added to the root of the second moment.
    pub epsilon: f64,
    /// Decoupled weight decay.
    pub weight_decay: f64,
    /// Number of this update, from 1 (for bias correction).
    pub step: u64,
    /// Scaling factor of the gradient: 1, or less if it is clipped.
    pub gradient_scale: f64,
}
