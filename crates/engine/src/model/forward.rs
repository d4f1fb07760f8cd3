//! The forward pass, and the activations that it keeps for the backward pass.

use super::batch::RowSet;
use super::norms::Unnormed;
use super::{Decoder, Pass, Rows};
use crate::WorkerError;
use crate::lora::Adapter;
use ballast_basemodel::Projection;
use ballast_kernels::{Backend, Direction};

/// What the forward pass keeps of each layer for the backward pass. The gradient has the same bits either way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Everything that the backward pass reads.
    Everything,
    /// Only the layer's input: the backward pass recomputes the layer (activation checkpointing; Chen et al., 1604.06174).
    Inputs,
}

/// What a forward pass keeps for the backward pass: activations of each layer, or only its input.
pub struct Tape<B: Backend> {
    /// `None` below the lowest adapter, where no gradient flows.
    pub(super) layers: Vec<Option<Kept<B>>>,
    /// The residual stream at the requested rows, before the final norm: `[N, H]`.
    pub(super) last: B::Activations,
}

/// What is kept of one layer, depending on [`Keep`].
pub(super) enum Kept<B: Backend> {
    Everything(LayerTape<B>),
    /// The complete residual stream before attention and its norm: `[T, H]`.
    Input(B::Activations),
}

/// Everything that the backward pass of one layer reads. The outputs of norms and the gated product are recomputed, which costs only one
/// pass over memory.
pub(super) struct LayerTape<B: Backend> {
    /// Residual stream before attention and its norm: `[T, H]`.
    pub(super) attention_input: B::Activations,
    /// After the rotary embedding.
    pub(super) q: B::Activations,
    pub(super) k: B::Activations,
    pub(super) v: B::Activations,
    pub(super) attended: B::Activations,
    pub(super) log_sum_exp: B::Reals,
    /// Residual stream before the MLP and its norm: `[T, H]`. In the last layer this, `gate`, `up`, and what is kept of the projections
    /// after attention have only the requested rows.
    pub(super) mlp_input: B::Activations,
    pub(super) gate: B::Activations,
    pub(super) up: B::Activations,
    /// By [`Projection`].
    pub(super) projections: [ProjectionTape<B>; Projection::ALL.len()],
}

/// What is kept of one projection.
pub(super) struct ProjectionTape<B: Backend> {
    /// `drop(x) Aᵀ`, if the projection has an adapter.
    pub(super) lora_down: Option<B::Reals>,
    /// Its output before the norm after it, if there is one.
    pub(super) unnormed: Option<Unnormed<B>>,
}

/// The residual stream between layers: `x`, and the output of the last block, which is still to be added.
pub(super) struct Residual<B: Backend> {
    pub(super) x: B::Activations,
    pub(super) delta: Option<B::Activations>,
}

/// The keys of attention.
pub(super) enum Keys<'a, B: Backend> {
    /// Those of the same packed sequence.
    Packed,
    /// Those of the cache and of the new tokens.
    Cached(&'a mut B::KvCache),
    /// For each row, those of its own cache and its own.
    CachedEach(Vec<&'a mut B::KvCache>),
    /// Those of the same packed sequence. They are also appended to the sequences' caches, which are empty.
    Filling(Vec<Filling<'a, B>>),
}

/// A sequence whose keys and values are appended to a cache.
pub(super) struct Filling<'a, B: Backend> {
    /// Its number of tokens.
    pub(super) tokens: usize,
    /// Its rows in the batch, with those of a shared prefix.
    pub(super) rows: &'a B::Indices,
    pub(super) cache: &'a mut B::KvCache,
}

impl<B: Backend> Decoder<B> {
    /// Final hidden states (after the last norm) at `rows`: `[N, H]`.
    ///
    /// # Errors
    /// When the device fails.
    pub fn hidden(&self, pass: &Pass<'_, B>, rows: &Rows<B>) -> Result<B::Activations, WorkerError> {
        let mut residual = self.embed(pass)?;
        for layer in 0..self.layers.len() {
            residual = self.layer_forward(layer, residual, pass, Keys::Packed, self.wanted(layer, rows))?.0;
        }
        Ok(self.finish(residual, rows)?.0)
    }

    /// As [`Decoder::hidden`], but also returns what [`Decoder::backward`] needs.
    ///
    /// # Errors
    /// When the device fails.
    pub fn forward(
        &self,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
        keep: Keep,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        let mut residual = self.embed(pass)?;
        let mut layers = Vec::with_capacity(self.layers.len());
        for layer in 0..self.layers.len() {
            let (next, tape) = self.layer_forward(layer, residual, pass, Keys::Packed, self.wanted(layer, rows))?;
            residual = next;
            let adapted = pass.adapter.is_some_and(|adapter| adapter.layout.gradient_depth(layer).is_some());
            layers.push(adapted.then(|| match keep {
                Keep::Everything => Kept::Everything(tape),
                Keep::Inputs => Kept::Input(tape.attention_input),
            }));
        }
        let (hidden, last) = self.finish(residual, rows)?;
        Ok((hidden, Tape { layers, last }))
    }

    /// Returns what the backward pass reads of a layer: as it was kept, or recomputed from the layer's input.
    ///
    /// Recomputing runs the same operations on the same operands, and dropout masks depend only on positions. So all bits are the same.
    pub(super) fn layer_tape(
        &self,
        layer: usize,
        kept: Kept<B>,
        pass: &Pass<'_, B>,
        rows: &Rows<B>,
    ) -> Result<LayerTape<B>, WorkerError> {
        match kept {
            Kept::Everything(tape) => Ok(tape),
            Kept::Input(x) => {
                let (input, wanted) = (Residual { x, delta: None }, self.wanted(layer, rows));
                Ok(self.layer_forward(layer, input, pass, Keys::Packed, wanted)?.1)
            }
        }
    }

    /// The output rows of a layer, if these are not all rows: after the last attention, only the requested rows are needed.
    pub(super) fn wanted<'a>(&self, layer: usize, rows: &'a Rows<B>) -> Option<&'a Rows<B>> {
        (layer + 1 == self.layers.len()).then_some(rows)
    }

    pub(super) fn embed(&self, pass: &Pass<'_, B>) -> Result<Residual<B>, WorkerError> {
        let mut x = self.backend.activations(pass.batch.all.count, self.architecture.hidden_size)?;
        self.backend.embedding(&self.embedding, &pass.batch.ids, self.architecture.embedding_scale, &mut x)?;
        Ok(Residual { x, delta: None })
    }

    /// Applies the final norm to the output of the last layer. Also returns the input of the norm.
    pub(super) fn finish(
        &self,
        residual: Residual<B>,
        rows: &Rows<B>,
    ) -> Result<(B::Activations, B::Activations), WorkerError> {
        let Residual { x: mut last, delta } = residual;
        let (hidden, _) = self.norm(&mut last, delta.as_ref(), &self.final_norm, rows.wanted.count)?;
        Ok((hidden, last))
    }

    /// One layer: the attention block, then the MLP block, each added to the residual stream. All rows take part in attention. If `wanted`
    /// is given, only these rows are computed after it.
    pub(super) fn layer_forward(
        &self,
        layer: usize,
        residual: Residual<B>,
        pass: &Pass<'_, B>,
        keys: Keys<'_, B>,
        wanted: Option<&Rows<B>>,
    ) -> Result<(Residual<B>, LayerTape<B>), WorkerError> {
        let weights = &self.layers[layer];
        let all = &pass.batch.all;
        let mut projections = [const { ProjectionTape { lora_down: None, unnormed: None } }; Projection::ALL.len()];
        let mut project = |projection, x: &B::Activations, rows| {
            let (y, kept) = self.project(layer, projection, x, pass.adapter, rows)?;
            projections[projection as usize] = kept;
            Ok::<_, WorkerError>(y)
        };

        let Residual { x: mut attention_input, delta } = residual;
        let input =
            self.block_input(&mut attention_input, delta.as_ref(), weights.attention_norm.as_ref(), all.count)?;
        let x = input.of(&attention_input);
        let mut q = project(Projection::Q, x, all)?;
        let mut k = project(Projection::K, x, all)?;
        let v = project(Projection::V, x, all)?;
        self.rotate(&mut q, &mut k, pass, Direction::Forward)?;
        let (attended, log_sum_exp) = self.attend(&q, &k, &v, pass, keys)?;
        let (rows, attention_out) = match wanted {
            None => (all, project(Projection::O, &attended, all)?),
            Some(rows) => {
                (&rows.wanted, project(Projection::O, &self.at(rows, &attended, Projection::Q)?, &rows.wanted)?)
            }
        };

        // The residual stream is added to in place, and the backward pass needs it as it was.
        let mut mlp_input = match wanted {
            None => self.copy(&attention_input, all)?,
            Some(rows) => self.at(rows, &attention_input, Projection::O)?,
        };
        let input = self.block_input(&mut mlp_input, Some(&attention_out), weights.mlp_norm.as_ref(), rows.count)?;
        let x = input.of(&mlp_input);
        let gate = project(Projection::Gate, x, rows)?;
        let up = project(Projection::Up, x, rows)?;
        let gated = self.gated(&gate, &up, rows.count)?;
        let mlp_out = project(Projection::Down, &gated, rows)?;

        pass.progress.tick();
        let next = Residual { x: self.copy(&mlp_input, rows)?, delta: Some(mlp_out) };
        let tape = LayerTape { attention_input, q, k, v, attended, log_sum_exp, mlp_input, gate, up, projections };
        Ok((next, tape))
    }

    /// A projection with its low-rank path and its norm. Also returns what the backward pass reads of it.
    fn project(
        &self,
        layer: usize,
        projection: Projection,
        x: &B::Activations,
        adapter: Option<&Adapter<'_, B>>,
        rows: &RowSet<B>,
    ) -> Result<(B::Activations, ProjectionTape<B>), WorkerError> {
        let linear = &self.layers[layer].projection(projection).linear;
        let mut y = self.backend.activations(rows.count, self.width(projection))?;
        let path = adapter.and_then(|adapter| adapter.path(layer, projection, &rows.packing));
        let mut lora_down = path.as_ref().map(|path| self.backend.reals(rows.count * path.rank)).transpose()?;
        self.backend.linear(x, linear, path.as_ref().zip(lora_down.as_mut()), &mut y)?;
        let (y, unnormed) = self.norm_output(layer, projection, y, rows.count)?;
        Ok((y, ProjectionTape { lora_down, unnormed }))
    }

    pub(super) fn rotate(
        &self,
        q: &mut B::Activations,
        k: &mut B::Activations,
        pass: &Pass<'_, B>,
        direction: Direction,
    ) -> Result<(), WorkerError> {
        let packing = pass.batch.packing();
        self.backend.rotary(q, self.attention.heads, &self.rotary, packing, direction)?;
        self.backend.rotary(k, self.attention.kv_heads, &self.rotary, packing, direction)?;
        Ok(())
    }

    fn attend(
        &self,
        q: &B::Activations,
        k: &B::Activations,
        v: &B::Activations,
        pass: &Pass<'_, B>,
        keys: Keys<'_, B>,
    ) -> Result<(B::Activations, B::Reals), WorkerError> {
        let tokens = pass.batch.all.count;
        let mut out = self.backend.activations(tokens, self.width(Projection::Q))?;
        let mut log_sum_exp = self.backend.reals(tokens * self.attention.heads)?;
        let shape = &self.attention;
        match keys {
            Keys::Packed => {
                self.backend.attention(q, k, v, pass.batch.packing(), shape, &mut out, &mut log_sum_exp)?;
            }
            Keys::Cached(cache) => self.backend.attention_cached(q, k, v, cache, shape, &mut out)?,
            Keys::CachedEach(mut caches) => {
                self.backend.attention_cached_each(q, k, v, &mut caches, shape, &mut out)?
            }
            Keys::Filling(sequences) => {
                self.backend.attention(q, k, v, pass.batch.packing(), shape, &mut out, &mut log_sum_exp)?;
                for Filling { tokens, rows, cache } in sequences {
                    let rows_of = |matrix, projection| -> Result<B::Activations, WorkerError> {
                        let mut part = self.backend.activations(tokens, self.width(projection))?;
                        self.backend.gather_rows(matrix, rows, &mut part)?;
                        Ok(part)
                    };
                    self.backend.append_to_cache(&rows_of(k, Projection::K)?, &rows_of(v, Projection::V)?, cache)?;
                }
            }
        }
        Ok((out, log_sum_exp))
    }

    pub(super) fn gated(
        &self,
        gate: &B::Activations,
        up: &B::Activations,
        tokens: usize,
    ) -> Result<B::Activations, WorkerError> {
        let mut out = self.backend.activations(tokens, self.architecture.intermediate_size)?;
        self.backend.gated(gate, up, self.activation, &mut out)?;
        Ok(out)
    }

    pub(super) fn copy(&self, x: &B::Activations, rows: &RowSet<B>) -> Result<B::Activations, WorkerError> {
        let mut copy = self.backend.activations(rows.count, self.architecture.hidden_size)?;
        self.backend.gather_rows(x, &rows.every, &mut copy)?;
        Ok(copy)
    }

    /// The requested rows of `x`, which has the width of a projection's output.
    pub(super) fn at(
        &self,
        rows: &Rows<B>,
        x: &B::Activations,
        like: Projection,
    ) -> Result<B::Activations, WorkerError> {
        let mut wanted = self.backend.activations(rows.wanted.count, self.width(like))?;
        self.backend.gather_rows(x, &rows.indices, &mut wanted)?;
        Ok(wanted)
    }
}
