//! RMSNorm before attention and MLP, or after projections, depending on the family. Forward and backward.

use super::Decoder;
use crate::WorkerError;
use ballast_basemodel::Projection;
use ballast_kernels::{Backend, Target};

/// The input of attention or MLP.
pub(super) enum BlockInput<'a, B: Backend> {
    /// The norm of the residual stream.
    Normed { values: B::Activations, inv_rms: B::Reals, weight: &'a B::Reals },
    /// The residual stream itself.
    Residual,
}

impl<B: Backend> BlockInput<'_, B> {
    /// The values of the input, given the residual stream `x`.
    pub(super) fn of<'a>(&'a self, x: &'a B::Activations) -> &'a B::Activations {
        match self {
            Self::Normed { values, .. } => values,
            Self::Residual => x,
        }
    }
}

/// The norm after a projection.
pub(super) struct OutputNorm<B: Backend> {
    pub(super) weight: B::Reals,
    /// Number of groups of channels that are normalized separately: the number of heads, or 1.
    pub(super) groups: usize,
}

/// Input and statistics of an [`OutputNorm`].
pub(super) struct Unnormed<B: Backend> {
    x: B::Activations,
    inv_rms: B::Reals,
}

impl<B: Backend> Decoder<B> {
    /// `x += delta`. Returns the norm of `x` and the statistics for the backward pass.
    pub(super) fn norm(
        &self,
        x: &mut B::Activations,
        delta: Option<&B::Activations>,
        weight: &B::Reals,
        rows: usize,
    ) -> Result<(B::Activations, B::Reals), WorkerError> {
        let mut out = self.backend.activations(rows, self.architecture.hidden_size)?;
        let mut inv_rms = self.backend.reals(rows)?;
        let (epsilon, kind) = (self.architecture.norm_epsilon, self.norm_kind);
        self.backend.add_rms_norm(x, delta, weight, epsilon, kind, &mut out, &mut inv_rms)?;
        Ok((out, inv_rms))
    }

    /// `x += delta`. Returns the input of attention or MLP; `norm` is the weight of the norm before it, if there is one.
    pub(super) fn block_input<'a>(
        &self,
        x: &mut B::Activations,
        delta: Option<&B::Activations>,
        norm: Option<&'a B::Reals>,
        rows: usize,
    ) -> Result<BlockInput<'a, B>, WorkerError> {
        if let Some(weight) = norm {
            let (values, inv_rms) = self.norm(x, delta, weight, rows)?;
            return Ok(BlockInput::Normed { values, inv_rms, weight });
        }
        if let Some(delta) = delta {
            self.backend.add(x, delta)?;
        }
        Ok(BlockInput::Residual)
    }

    /// Adds the gradient that reaches `x` through [`Decoder::block_input`] to `d_x`.
    pub(super) fn block_input_backward(
        &self,
        d_input: &B::Activations,
        x: &B::Activations,
        input: &BlockInput<'_, B>,
        d_x: &mut B::Activations,
    ) -> Result<(), WorkerError> {
        match input {
            BlockInput::Normed { inv_rms, weight, .. } => {
                self.backend.rms_norm_backward(d_input, x, weight, self.norm_kind, inv_rms, Target::Add(d_x))?;
            }
            BlockInput::Residual => self.backend.add(d_x, d_input)?,
        }
        Ok(())
    }

    /// Applies the norm after a projection to its output `x`, if there is one. Also returns what the backward pass needs.
    pub(super) fn norm_output(
        &self,
        layer: usize,
        projection: Projection,
        mut x: B::Activations,
        rows: usize,
    ) -> Result<(B::Activations, Option<Unnormed<B>>), WorkerError> {
        let Some(norm) = &self.layers[layer].projection(projection).norm else { return Ok((x, None)) };
        let mut out = self.backend.activations(rows, self.width(projection))?;
        let mut inv_rms = self.backend.reals(rows * norm.groups)?;
        let (epsilon, kind) = (self.architecture.norm_epsilon, self.norm_kind);
        self.backend.add_rms_norm(&mut x, None, &norm.weight, epsilon, kind, &mut out, &mut inv_rms)?;
        Ok((out, Some(Unnormed { x, inv_rms })))
    }

    /// Gradient of [`Decoder::norm_output`] with respect to `x`; `None` without a norm, where it is `d_out`.
    pub(super) fn norm_output_backward(
        &self,
        layer: usize,
        projection: Projection,
        d_out: &B::Activations,
        unnormed: Option<&Unnormed<B>>,
        rows: usize,
    ) -> Result<Option<B::Activations>, WorkerError> {
        let norm = &self.layers[layer].projection(projection).norm;
        let (Some(norm), Some(Unnormed { x, inv_rms })) = (norm, unnormed) else { return Ok(None) };
        let mut d_x = self.backend.activations(rows, self.width(projection))?;
        let target = Target::Overwrite(&mut d_x);
        self.backend.rms_norm_backward(d_out, x, &norm.weight, self.norm_kind, inv_rms, target)?;
        Ok(Some(d_x))
    }
}
