//! A layer: blocks on the residual stream, each with its norms. It keeps their tapes, or recomputes them.

use super::block::{self, Block};
use super::context::{Backward, Forward, Past, Span};
use super::load::Loader;
use super::{Batch, Norm, Rows, norm};
use crate::WorkerError;
use ballast_basemodel::NormSpec;
use ballast_kernels::{Backend, Target};
use std::cmp::Ordering;
use std::ops::Range;

pub(super) struct Layer<B: Backend> {
    sublayers: Vec<Sublayer<B>>,
}

/// `x += norm_after(block(norm_before(x)))`.
struct Sublayer<B: Backend> {
    norm_before: Option<Norm<B>>,
    block: Block<B>,
    norm_after: Option<Norm<B>>,
    /// Size of the residual stream.
    hidden: usize,
    /// The numbers of the block's linear layers.
    linears: Range<usize>,
    /// Whether it comes before or after the decoder's last block that mixes rows, or is that block.
    to_last_mixing: Ordering,
}

/// The residual stream between blocks: `x`, and the output of the last block, which the next norm adds to it.
pub(super) struct Residual<B: Backend> {
    pub(super) x: B::Activations,
    pub(super) delta: Option<B::Activations>,
    /// Whether it has only the wanted rows.
    pub(super) narrowed: bool,
}

/// Everything that the backward pass of a layer reads. The outputs of the norms before blocks are recomputed, which
/// costs only one pass over memory.
pub(super) struct LayerTape<B: Backend>(Vec<SublayerTape<B>>);

struct SublayerTape<B: Backend> {
    /// The complete residual stream before the block and its norm.
    input: B::Activations,
    block: block::Tape<B>,
    norm_after: Option<norm::Tape<B>>,
}

/// What is kept of a layer between the forward and the backward pass.
pub(super) enum Kept<B: Backend> {
    Everything(LayerTape<B>),
    /// The complete residual stream before the layer.
    Input(B::Activations),
}

impl<B: Backend> LayerTape<B> {
    /// Drops all but the layer's input.
    pub(super) fn into_input(self) -> Option<Kept<B>> {
        self.0.into_iter().next().map(|first| Kept::Input(first.input))
    }
}

/// The caches of a layer's blocks, for one sequence.
pub(super) type LayerCache<B> = Vec<block::Cache<B>>;

impl<B: Backend> Layer<B> {
    /// Loads a layer. `last_mixing` is layer and position of the decoder's last block that mixes rows.
    pub(super) fn load(
        loader: &mut Loader<'_, B>,
        number: usize,
        last_mixing: Option<(usize, usize)>,
    ) -> Result<Self, WorkerError> {
        let architecture = loader.architecture;
        let (path, hidden) = (architecture.layer_path(number), architecture.hidden_size);
        let sublayers = architecture.layers[number].blocks.iter().enumerate().map(|(position, spec)| {
            let first_linear = loader.linears_loaded;
            let block = Block::load(loader, &format!("{path}.{}", spec.module), &spec.kind)?;
            let norm = |norm: Option<NormSpec>| norm.map(|norm| loader.norm(&path, &norm, hidden)).transpose();
            Ok(Sublayer {
                norm_before: norm(spec.norm_before)?,
                block,
                norm_after: norm(spec.norm_after)?,
                hidden,
                linears: first_linear..loader.linears_loaded,
                to_last_mixing: Some((number, position)).cmp(&last_mixing),
            })
        });
        Ok(Self { sublayers: sublayers.collect::<Result<_, WorkerError>>()? })
    }

    /// Whether the gradient must reach this layer, if the adapter's lowest linear layer has this number.
    pub(super) fn is_reached(&self, lowest: usize) -> bool {
        self.sublayers.iter().any(|sublayer| lowest < sublayer.linears.end)
    }

    /// Empty caches for a sequence of up to `capacity` tokens.
    pub(super) fn cache(&self, backend: &B, capacity: usize) -> Result<LayerCache<B>, WorkerError> {
        self.sublayers.iter().map(|sublayer| sublayer.block.cache(backend, capacity)).collect()
    }

    /// Computes the layer. `wanted` are the rows of the decoder's output, if these are not all rows.
    pub(super) fn forward(
        &self,
        forward: &mut Forward<'_, B>,
        mut residual: Residual<B>,
        wanted: Option<&Rows<B>>,
        mut past: Past<'_, LayerCache<B>, B>,
    ) -> Result<(Residual<B>, LayerTape<B>), WorkerError> {
        let mut tapes = Vec::with_capacity(self.sublayers.len());
        for (position, sublayer) in self.sublayers.iter().enumerate() {
            let span = sublayer.span(forward.pass.batch, wanted);
            let (next, tape) =
                sublayer.forward(forward, residual, span, past.part(|caches| caches.get_mut(position)))?;
            residual = next;
            tapes.push(tape);
        }
        forward.pass.progress.tick();
        Ok((residual, LayerTape(tapes)))
    }

    /// Replaces the gradient of the layer's output by that of its input, as far down as it must flow: to the linear
    /// layer with the number `lowest`.
    pub(super) fn backward(
        &self,
        backward: &mut Backward<'_, B>,
        kept: Kept<B>,
        wanted: &Rows<B>,
        lowest: usize,
        d_x: &mut B::Activations,
    ) -> Result<(), WorkerError> {
        let LayerTape(tapes) = match kept {
            Kept::Everything(tape) => tape,
            // The same operations run on the same operands, and dropout masks depend only on positions. So all bits are the same.
            Kept::Input(x) => {
                let forward = &mut Forward { backend: backward.backend, pass: backward.pass, observer: &mut () };
                self.forward(forward, Residual { x, delta: None, narrowed: false }, Some(wanted), Past::None)?.1
            }
        };
        for (sublayer, tape) in self.sublayers.iter().zip(tapes).rev() {
            if lowest < sublayer.linears.end {
                let span = sublayer.span(backward.pass.batch, Some(wanted));
                sublayer.backward(backward, tape, span, lowest < sublayer.linears.start, d_x)?;
            }
        }
        Ok(())
    }
}

impl<B: Backend> Sublayer<B> {
    fn span<'a>(&self, batch: &'a Batch<B>, wanted: Option<&'a Rows<B>>) -> Span<'a, B> {
        match (self.to_last_mixing, wanted) {
            (Ordering::Less, _) | (_, None) => Span { input: &batch.all, narrowed: None },
            (Ordering::Equal, narrowed) => Span { input: &batch.all, narrowed },
            (Ordering::Greater, Some(rows)) => Span { input: &rows.wanted, narrowed: None },
        }
    }

    fn forward(
        &self,
        forward: &mut Forward<'_, B>,
        residual: Residual<B>,
        span: Span<'_, B>,
        past: Past<'_, block::Cache<B>, B>,
    ) -> Result<(Residual<B>, SublayerTape<B>), WorkerError> {
        let (backend, Residual { x: mut input, delta, narrowed }) = (forward.backend, residual);
        let normed = self.add_and_norm(backend, &mut input, delta, span.input.count)?;
        let (out, block) = self.block.forward(forward, normed.as_ref().map_or(&input, |(x, _)| x), span, past)?;
        drop(normed);
        let (out, norm_after) = Norm::optional(self.norm_after.as_ref(), backend, out, span.output().count)?;
        // The residual stream is added to in place, and the backward pass needs it as it was.
        let x = match span.narrowed {
            None => span.input.copy(backend, &input, self.hidden)?,
            Some(rows) => rows.gather(backend, &input, self.hidden)?,
        };
        let next = Residual { x, delta: Some(out), narrowed: narrowed || span.narrowed.is_some() };
        Ok((next, SublayerTape { input, block, norm_after }))
    }

    fn backward(
        &self,
        backward: &mut Backward<'_, B>,
        tape: SublayerTape<B>,
        span: Span<'_, B>,
        input_needs_gradient: bool,
        d_x: &mut B::Activations,
    ) -> Result<(), WorkerError> {
        let (backend, SublayerTape { mut input, block, norm_after }) = (backward.backend, tape);
        let d_out = Norm::optional_backward(self.norm_after.as_ref(), backend, d_x, norm_after, span.output().count)?;
        let normed = self.add_and_norm(backend, &mut input, None, span.input.count)?;
        let (x, d_out) = (normed.as_ref().map_or(&input, |(x, _)| x), d_out.as_ref().unwrap_or(d_x));
        let Some(d_input) = self.block.backward(backward, d_out, x, block, span, input_needs_gradient)? else {
            return Ok(());
        };
        if let Some(rows) = span.narrowed {
            *d_x = rows.scatter(backend, d_x, span.input, self.hidden)?;
        }
        match (&self.norm_before, &normed) {
            (Some(norm), Some((_, inv_rms))) => norm.backward(backend, &d_input, &input, inv_rms, Target::Add(d_x)),
            _ => Ok(backend.add(d_x, &d_input)?),
        }
    }

    /// `x += delta`. Returns the norm of `x` with its statistics, if the block has a norm before it.
    fn add_and_norm(
        &self,
        backend: &B,
        x: &mut B::Activations,
        delta: Option<B::Activations>,
        rows: usize,
    ) -> Result<Option<norm::WithStatistics<B>>, WorkerError> {
        if let Some(norm) = &self.norm_before {
            return norm.add_forward(backend, x, delta.as_ref(), rows).map(Some);
        }
        if let Some(delta) = delta {
            backend.add(x, &delta)?;
        }
        Ok(None)
    }
}
