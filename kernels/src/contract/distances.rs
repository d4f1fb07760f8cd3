//! Distances at the output head: to the logits of a reference model, and the earth mover's distance to a target.

use super::{FrozenWeights, Head, Result};
use crate::check::{Shaped, length, shape};

/// Distances at the output head: to the logits of a reference model, and the earth mover's distance to a target.
pub trait DistanceOps: FrozenWeights {
    /// How far the logits of `hidden` are from those of `reference`, the hidden states of a reference model with the same head. Both are
    /// `[N, H]`, `losses: [N]`. `d_hidden` receives the gradient of the *sum* of the losses. Equal operands give exact zeros. Logits exist
    /// for a chunk of rows at a time.
    fn linear_divergence(
        &self,
        hidden: &Self::Activations,
        reference: &Self::Activations,
        head: Head<'_, Self>,
        kind: Divergence,
        losses: &mut Self::Reals,
        d_hidden: &mut Self::Activations,
    ) -> Result<()>;

    /// The earth mover's distance from the predicted distribution of each row to its target, chunked likewise. `distances: [N]`, each in
    /// `[0, 2]`. `d_hidden` receives the gradient of the *sum* of the distances.
    fn linear_emd(
        &self,
        hidden: &Self::Activations,
        head: Head<'_, Self>,
        targets: &Self::Indices,
        kind: Emd,
        distances: &mut Self::Reals,
        d_hidden: &mut Self::Activations,
    ) -> Result<()>;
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

/// The part of a [`Footprint`](crate::Footprint) for [`DistanceOps`].
pub trait DistanceScratch {
    /// Scratch memory of [`DistanceOps::linear_divergence`] and of [`DistanceOps::linear_emd`] for `rows` hidden states of `hidden`
    /// elements; `capped` if the head has a softcap.
    fn distances(&self, rows: usize, vocab: usize, hidden: usize, capped: bool) -> Vec<usize>;
}

/// Checks the hidden states of a distance at a head with `inp` columns, the number of its results, and its gradient.
pub(crate) fn check_distance<M: Shaped>(
    operation: &'static str,
    hidden: &M,
    inp: usize,
    results: usize,
    d_hidden: &M,
) -> Result<()> {
    shape(operation, "hidden", hidden, hidden.rows(), inp)?;
    shape(operation, "d_hidden", d_hidden, hidden.rows(), inp)?;
    length(operation, "the result", results, hidden.rows())
}
