//! The output head: cross-entropy, log-probabilities and logits.

use super::{FrozenWeights, Result};
use crate::check::ensure;

/// The output head: cross-entropy, log-probabilities and logits.
pub trait HeadOps: FrozenWeights {
    /// Output head and cross-entropy. The vocabulary is processed in chunks, so the logits never exist as a whole. `hidden: [N, H]`,
    /// `losses: [N]` (nats, per position). `d_hidden`, if given, receives the gradient of the *sum* of the losses. The head is frozen.
    fn linear_cross_entropy(
        &self,
        hidden: &Self::Activations,
        head: Head<'_, Self>,
        targets: &Self::Indices,
        losses: &mut Self::Reals,
        d_hidden: Option<&mut Self::Activations>,
    ) -> Result<()>;

    /// `out[n] = log p(targets[n] | hidden[n])`, in nats, chunked as above.
    fn log_probabilities(
        &self,
        hidden: &Self::Activations,
        head: Head<'_, Self>,
        targets: &Self::Indices,
        out: &mut Self::Reals,
    ) -> Result<()>;

    /// The logits of a few rows, `[N * vocab]`, for decoding and for complete distributions.
    fn logits(&self, hidden: &Self::Activations, head: Head<'_, Self>, out: &mut Self::Reals) -> Result<()>;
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

/// The part of a [`Footprint`](crate::Footprint) for [`HeadOps`].
pub trait HeadScratch {
    /// Scratch memory of [`HeadOps::linear_cross_entropy`] with the gradient of `rows` hidden states of `hidden` elements.
    fn cross_entropy(&self, rows: usize, vocab: usize, hidden: usize) -> Vec<usize>;
}

/// Checks that a softcap is finite and positive.
pub(crate) fn check_softcap(operation: &'static str, softcap: Option<f32>) -> Result<()> {
    let Some(cap) = softcap else { return Ok(()) };
    ensure(cap.is_finite() && cap > 0.0, operation, || {
        format!("the softcap is {cap}, expected a finite positive number")
    })
}
