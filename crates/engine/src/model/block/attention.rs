//! Causal self-attention: `y = o(attend(rotate(norm(q(x))), rotate(norm(k(x))), v(x)))`.

use crate::WorkerError;
use crate::model::batch::RowSet;
use crate::model::context::{Backward, Forward, Past, Prompt, Span};
use crate::model::linear::{self, Linear};
use crate::model::load::Loader;
use crate::model::norm::{self, Norm};
use ballast_basemodel::AttentionSpec;
use ballast_kernels::{AttentionShape, Backend, Decoding, Direction};
use std::sync::Arc;

pub(in crate::model) struct Attention<B: Backend> {
    q: Linear<B>,
    k: Linear<B>,
    v: Linear<B>,
    o: Linear<B>,
    q_norm: Option<Norm<B>>,
    k_norm: Option<Norm<B>>,
    rotary: Option<Arc<B::Rotary>>,
    shape: AttentionShape,
}

pub(in crate::model) struct Tape<B: Backend> {
    /// Queries and keys after norm and rotation, and values.
    qkv: [B::Activations; 3],
    attended: B::Activations,
    log_sum_exp: B::Reals,
    /// Of q, k, v and o.
    linears: [linear::Tape<B>; 4],
    /// Of q and k.
    norms: [Option<norm::Tape<B>>; 2],
}

/// Keys and values of one sequence.
pub(in crate::model) type Cache<B> = <B as Decoding>::KvCache;

impl<B: Backend> Attention<B> {
    pub(super) fn load(loader: &mut Loader<'_, B>, path: &str, spec: &AttentionSpec) -> Result<Self, WorkerError> {
        let AttentionSpec { heads, kv_heads, head_dim, scale, window, .. } = *spec;
        Ok(Self {
            q: loader.linear(path, "q_proj")?,
            k: loader.linear(path, "k_proj")?,
            v: loader.linear(path, "v_proj")?,
            o: loader.linear(path, "o_proj")?,
            q_norm: spec.qk_norms.map(|[norm, _]| loader.norm(path, &norm, heads * head_dim)).transpose()?,
            k_norm: spec.qk_norms.map(|[_, norm]| loader.norm(path, &norm, kv_heads * head_dim)).transpose()?,
            rotary: spec.rotary.map(|rotary| loader.rotary(rotary, head_dim)).transpose()?,
            shape: AttentionShape { heads, kv_heads, head_dim, scale, window },
        })
    }

    pub(super) fn cache(&self, backend: &B, capacity: usize) -> Result<Cache<B>, WorkerError> {
        Ok(backend.kv_cache(capacity, &self.shape)?)
    }

    pub(super) fn forward(
        &self,
        forward: &mut Forward<'_, B>,
        x: &B::Activations,
        span: Span<'_, B>,
        past: Past<'_, Cache<B>, B>,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        let (backend, rows) = (forward.backend, span.input);
        let (q, of_q) = self.q.forward(forward, x, rows)?;
        let (mut q, of_q_norm) = Norm::optional(self.q_norm.as_ref(), backend, q, rows.count)?;
        let (k, of_k) = self.k.forward(forward, x, rows)?;
        let (mut k, of_k_norm) = Norm::optional(self.k_norm.as_ref(), backend, k, rows.count)?;
        let (v, of_v) = self.v.forward(forward, x, rows)?;
        self.rotate(backend, &mut q, &mut k, rows, Direction::Forward)?;

        let mut attended = backend.activations(rows.count, self.q.outputs)?;
        let mut log_sum_exp = backend.reals(rows.count * self.shape.heads)?;
        if let Past::Cached(mut caches) = past {
            backend.attention_cached_each(&q, &k, &v, &mut caches, &self.shape, &mut attended)?;
        } else {
            backend.attention(&q, &k, &v, &rows.packing, &self.shape, &mut attended, &mut log_sum_exp)?;
            if let Past::Empty(caches, prompts) = past {
                caches
                    .into_iter()
                    .zip(prompts)
                    .try_for_each(|(cache, prompt)| self.fill(backend, &k, &v, prompt, cache))?;
            }
        }

        let narrowed = self.narrow(backend, &attended, span)?;
        let (y, of_o) = self.o.forward(forward, narrowed.as_ref().unwrap_or(&attended), span.output())?;
        let (linears, norms) = ([of_q, of_k, of_v, of_o], [of_q_norm, of_k_norm]);
        Ok((y, Tape { qkv: [q, k, v], attended, log_sum_exp, linears, norms }))
    }

    pub(super) fn backward(
        &self,
        backward: &mut Backward<'_, B>,
        d_y: &B::Activations,
        x: &B::Activations,
        tape: Tape<B>,
        span: Span<'_, B>,
        input_needs_gradient: bool,
    ) -> Result<Option<B::Activations>, WorkerError> {
        let (backend, rows) = (backward.backend, span.input);
        let Tape {
            qkv: [q, k, v],
            attended,
            log_sum_exp,
            linears: [of_q, of_k, of_v, of_o],
            norms: [of_q_norm, of_k_norm],
        } = tape;
        let goes_on = input_needs_gradient || backward.trains(&[&self.q, &self.k, &self.v]);
        let narrowed = self.narrow(backend, &attended, span)?;
        let read = narrowed.as_ref().unwrap_or(&attended);
        let Some(mut d_attended) =
            Linear::backward_each(backward, [(&self.o, d_y, &of_o)], read, span.output(), goes_on)?
        else {
            return Ok(None);
        };
        drop(narrowed);
        if let Some(wanted) = span.narrowed {
            d_attended = wanted.scatter(backend, &d_attended, rows, self.q.outputs)?;
        }

        let like = |linear: &Linear<B>| backend.activations(rows.count, linear.outputs);
        let (mut d_q, mut d_k, mut d_v) = (like(&self.q)?, like(&self.k)?, like(&self.v)?);
        let (packing, shape) = (&rows.packing, &self.shape);
        backend.attention_backward(
            &d_attended,
            &q,
            &k,
            &v,
            &attended,
            &log_sum_exp,
            packing,
            shape,
            &mut d_q,
            &mut d_k,
            &mut d_v,
        )?;
        drop((d_attended, q, k, v, attended));
        self.rotate(backend, &mut d_q, &mut d_k, rows, Direction::Backward)?;
        let d_q = Norm::optional_backward(self.q_norm.as_ref(), backend, &d_q, of_q_norm, rows.count)?.unwrap_or(d_q);
        let d_k = Norm::optional_backward(self.k_norm.as_ref(), backend, &d_k, of_k_norm, rows.count)?.unwrap_or(d_k);
        let linears = [(&self.q, &d_q, &of_q), (&self.k, &d_k, &of_k), (&self.v, &d_v, &of_v)];
        Linear::backward_each(backward, linears, x, rows, input_needs_gradient)
    }

    fn rotate(
        &self,
        backend: &B,
        q: &mut B::Activations,
        k: &mut B::Activations,
        rows: &RowSet<B>,
        direction: Direction,
    ) -> Result<(), WorkerError> {
        if let Some(table) = &self.rotary {
            backend.rotary(q, self.shape.heads, table, &rows.packing, direction)?;
            backend.rotary(k, self.shape.kv_heads, table, &rows.packing, direction)?;
        }
        Ok(())
    }

    /// The rows of `attended` that the output is computed of, if these are not all.
    fn narrow(
        &self,
        backend: &B,
        attended: &B::Activations,
        span: Span<'_, B>,
    ) -> Result<Option<B::Activations>, WorkerError> {
        span.narrowed.map(|wanted| wanted.gather(backend, attended, self.q.outputs)).transpose()
    }

    /// Appends the keys and values of a prompt to its cache.
    fn fill(
        &self,
        backend: &B,
        k: &B::Activations,
        v: &B::Activations,
        prompt: &Prompt<B>,
        cache: &mut Cache<B>,
    ) -> Result<(), WorkerError> {
        let own_rows = |all| -> Result<B::Activations, WorkerError> {
            let mut own = backend.activations(prompt.tokens, self.k.outputs)?;
            backend.gather_rows(all, &prompt.rows, &mut own)?;
            Ok(own)
        };
        Ok(backend.append_to_cache(&own_rows(k)?, &own_rows(v)?, cache)?)
    }
}
