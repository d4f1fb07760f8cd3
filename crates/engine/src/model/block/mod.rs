//! The kinds of blocks. Each has a file with its weights, its forward and backward pass, its tape and its cache.
//!
//! A block maps its input to its output. Residual stream, the norms around it and recomputation are the layer's.

mod attention;
mod mlp;

use super::context::{Backward, Forward, Past, Span};
use super::load::Loader;
use crate::WorkerError;
use attention::Attention;
use ballast_basemodel::{Architecture, BlockKind};
use ballast_kernels::Backend;
use mlp::Mlp;

/// The weights of a block.
pub(super) enum Block<B: Backend> {
    Attention(Attention<B>),
    Mlp(Mlp<B>),
}

/// What the backward pass reads of a block, besides its input.
pub(super) enum Tape<B: Backend> {
    Attention(attention::Tape<B>),
    Mlp(mlp::Tape<B>),
}

/// What a block remembers of one sequence while it is generated.
pub(super) enum Cache<B: Backend> {
    Attention(attention::Cache<B>),
    /// The block looks at one token at a time.
    Nothing,
}

/// Whether a row of the output depends on other rows of the input. Such a block must heed [`Span::narrowed`].
pub(super) fn mixes_rows(kind: &BlockKind) -> bool {
    match kind {
        BlockKind::Attention(_) => true,
        BlockKind::Mlp(_) => false,
    }
}

/// Whether all blocks can compute sequences whose common prefix is stored only once.
pub(crate) fn shares_prefixes(architecture: &Architecture) -> bool {
    architecture.blocks().all(|block| match block.kind {
        BlockKind::Attention(_) | BlockKind::Mlp(_) => true,
    })
}

impl<B: Backend> Block<B> {
    /// Loads the block at `path`.
    pub(super) fn load(loader: &mut Loader<'_, B>, path: &str, kind: &BlockKind) -> Result<Self, WorkerError> {
        match kind {
            BlockKind::Attention(spec) => Attention::load(loader, path, spec).map(Self::Attention),
            BlockKind::Mlp(spec) => Mlp::load(loader, path, spec).map(Self::Mlp),
        }
    }

    /// An empty cache for a sequence of up to `capacity` tokens.
    pub(super) fn cache(&self, backend: &B, capacity: usize) -> Result<Cache<B>, WorkerError> {
        match self {
            Self::Attention(block) => block.cache(backend, capacity).map(Cache::Attention),
            Self::Mlp(_) => Ok(Cache::Nothing),
        }
    }

    /// Returns the output at the rows of [`Span::output`], and the tape.
    pub(super) fn forward(
        &self,
        forward: &mut Forward<'_, B>,
        x: &B::Activations,
        span: Span<'_, B>,
        mut past: Past<'_, Cache<B>, B>,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        match self {
            Self::Attention(block) => {
                let past = past.part(|cache| if let Cache::Attention(own) = cache { Some(own) } else { None });
                block.forward(forward, x, span, past).map(|(y, tape)| (y, Tape::Attention(tape)))
            }
            Self::Mlp(block) => block.forward(forward, x, span.input).map(|(y, tape)| (y, Tape::Mlp(tape))),
        }
    }

    /// Computes the gradients of the block's adapters from that of its output. Returns the gradient of `x` if
    /// `input_needs_gradient`.
    pub(super) fn backward(
        &self,
        backward: &mut Backward<'_, B>,
        d_y: &B::Activations,
        x: &B::Activations,
        tape: Tape<B>,
        span: Span<'_, B>,
        input_needs_gradient: bool,
    ) -> Result<Option<B::Activations>, WorkerError> {
        match (self, tape) {
            (Self::Attention(block), Tape::Attention(tape)) => {
                block.backward(backward, d_y, x, tape, span, input_needs_gradient)
            }
            (Self::Mlp(block), Tape::Mlp(tape)) => {
                block.backward(backward, d_y, x, tape, span.input, input_needs_gradient)
            }
            _ => Err(WorkerError::Internal("a block got the tape of another kind".into())),
        }
    }
}
