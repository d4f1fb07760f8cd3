//! What layers and blocks are told about the pass that they are a part of.

use super::batch::RowSet;
use super::layer::{LayerTape, Residual};
use super::{Linear, Pass, Rows};
use crate::WorkerError;
use ballast_kernels::Backend;

/// Watches a forward pass.
pub(super) trait Observer<B: Backend> {
    /// A linear layer is about to read `x`.
    fn before_linear(&mut self, _linear: &Linear<B>, _x: &B::Activations) -> Result<(), WorkerError> {
        Ok(())
    }

    /// A layer has computed `output`. Its tape is dropped unless the observer keeps it.
    fn after_layer(&mut self, _layer: usize, _tape: LayerTape<B>, _output: &Residual<B>) -> Result<(), WorkerError> {
        Ok(())
    }
}

/// Watches nothing.
impl<B: Backend> Observer<B> for () {}

/// The rows that a block reads and writes.
///
/// Only the wanted rows of the decoder's output are computed. So the last block that mixes rows drops the others as
/// soon as it has mixed them, and later blocks never see them.
pub(super) struct Span<'a, B: Backend> {
    pub(super) input: &'a RowSet<B>,
    /// The rows of the output, if they are fewer.
    pub(super) narrowed: Option<&'a Rows<B>>,
}

impl<B: Backend> Clone for Span<'_, B> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<B: Backend> Copy for Span<'_, B> {}

impl<'a, B: Backend> Span<'a, B> {
    pub(super) fn output(self) -> &'a RowSet<B> {
        self.narrowed.map_or(self.input, |rows| &rows.wanted)
    }
}

/// A forward pass.
pub(super) struct Forward<'a, B: Backend> {
    pub(super) backend: &'a B,
    pub(super) pass: &'a Pass<'a, B>,
    pub(super) observer: &'a mut dyn Observer<B>,
}

/// A backward pass.
pub(super) struct Backward<'a, B: Backend> {
    pub(super) backend: &'a B,
    pub(super) pass: &'a Pass<'a, B>,
    /// The gradient of all trained parameters, in the adapter's layout.
    pub(super) gradient: &'a mut B::Reals,
}

impl<B: Backend> Backward<'_, B> {
    /// Whether any of these linear layers is trained.
    pub(super) fn trains(&self, linears: &[&Linear<B>]) -> bool {
        self.pass.adapter.is_some_and(|adapter| linears.iter().any(|linear| linear.is_adapted_by(adapter)))
    }
}

/// What a block with caches of type `C` knows of the tokens before those of the pass.
pub(super) enum Past<'a, C, B: Backend> {
    /// There are none, and nothing is cached.
    None,
    /// There are none. Each sequence leaves in its empty cache what later tokens need.
    Empty(Vec<&'a mut C>, &'a [Prompt<B>]),
    /// Each row is the next token of the sequence in its cache, and is added to it.
    Cached(Vec<&'a mut C>),
}

/// A sequence of a batch.
pub(super) struct Prompt<B: Backend> {
    /// Its number of tokens.
    pub(super) tokens: usize,
    /// Its rows in the batch, with those of a shared prefix.
    pub(super) rows: B::Indices,
}

impl<C, B: Backend> Past<'_, C, B> {
    /// The same with a part of each cache: that of a layer, or of a block.
    pub(super) fn part<D>(&mut self, part: impl Fn(&mut C) -> Option<&mut D>) -> Past<'_, D, B> {
        match self {
            Self::None => Past::None,
            Self::Empty(caches, prompts) => {
                Past::Empty(caches.iter_mut().filter_map(|cache| part(cache)).collect(), prompts)
            }
            Self::Cached(caches) => Past::Cached(caches.iter_mut().filter_map(|cache| part(cache)).collect()),
        }
    }
}
