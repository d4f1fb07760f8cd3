//! RMSNorm, forward and backward.

use crate::WorkerError;
use ballast_basemodel::NormSpec;
use ballast_kernels::{Backend, Buffers, NormKind, Target};

/// A norm of matrices with a certain number of columns.
pub(super) struct Norm<B: Backend> {
    weight: B::Reals,
    epsilon: f32,
    kind: NormKind,
    width: usize,
    /// Number of groups of columns that are normalized separately: the number of heads, or 1.
    groups: usize,
}

/// Input and statistics of a norm whose input nothing else keeps.
pub(super) struct Tape<B: Backend> {
    x: B::Activations,
    inv_rms: B::Reals,
}

/// The output of a norm, and the inverse root mean square of each group.
pub(super) type WithStatistics<B> = (<B as Buffers>::Activations, <B as Buffers>::Reals);

/// An output, with a tape if there was a norm.
type Normed<B> = (<B as Buffers>::Activations, Option<Tape<B>>);

impl<B: Backend> Norm<B> {
    pub(super) fn new(spec: &NormSpec, weight: B::Reals, width: usize) -> Self {
        let kind = if spec.unit_offset { NormKind::UnitOffset } else { NormKind::Plain };
        Self { weight, epsilon: spec.epsilon, kind, width, groups: width / spec.channels }
    }

    /// `x += delta`. Returns the norm of `x` and the statistics for the backward pass.
    pub(super) fn add_forward(
        &self,
        backend: &B,
        x: &mut B::Activations,
        delta: Option<&B::Activations>,
        rows: usize,
    ) -> Result<WithStatistics<B>, WorkerError> {
        let mut out = backend.activations(rows, self.width)?;
        let mut inv_rms = backend.reals(rows * self.groups)?;
        backend.add_rms_norm(x, delta, &self.weight, self.epsilon, self.kind, &mut out, &mut inv_rms)?;
        Ok((out, inv_rms))
    }

    /// The gradient of [`Norm::add_forward`], given `x` after the addition.
    pub(super) fn backward(
        &self,
        backend: &B,
        d_out: &B::Activations,
        x: &B::Activations,
        inv_rms: &B::Reals,
        d_x: Target<'_, B::Activations>,
    ) -> Result<(), WorkerError> {
        Ok(backend.rms_norm_backward(d_out, x, &self.weight, self.kind, inv_rms, d_x)?)
    }

    /// Applies a norm that only some families have.
    pub(super) fn optional(
        norm: Option<&Self>,
        backend: &B,
        mut x: B::Activations,
        rows: usize,
    ) -> Result<Normed<B>, WorkerError> {
        let Some(norm) = norm else { return Ok((x, None)) };
        let (out, inv_rms) = norm.add_forward(backend, &mut x, None, rows)?;
        Ok((out, Some(Tape { x, inv_rms })))
    }

    /// The gradient of [`Norm::optional`]; `None` without a norm, where it is `d_out`.
    pub(super) fn optional_backward(
        norm: Option<&Self>,
        backend: &B,
        d_out: &B::Activations,
        tape: Option<Tape<B>>,
        rows: usize,
    ) -> Result<Option<B::Activations>, WorkerError> {
        let (Some(norm), Some(Tape { x, inv_rms })) = (norm, tape) else { return Ok(None) };
        let mut d_x = backend.activations(rows, norm.width)?;
        norm.backward(backend, d_out, &x, &inv_rms, Target::Overwrite(&mut d_x))?;
        Ok(Some(d_x))
    }
}
