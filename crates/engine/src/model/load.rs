//! Loads the base model's weights onto a device.

use super::{Decoder, Layer, Linear, Norm, block, linear, rotary};
use crate::WorkerError;
use ballast_basemodel::{Architecture, BaseModel, HEAD, LinearSpec, NormSpec, Rotary};
use ballast_kernels::{Backend, FrozenWeight};
use std::collections::HashMap;
use std::sync::Arc;

/// Returns the tensor with this name and shape, row-major.
pub type Weights<'a> = dyn Fn(&str, &[usize]) -> Result<FrozenWeight, WorkerError> + 'a;

impl<B: Backend> Decoder<B> {
    /// Loads a base model. A backend that computes in host memory may continue to read its files.
    ///
    /// # Errors
    /// When a tensor is missing or malformed, or the device is out of memory.
    pub fn load(backend: &Arc<B>, model: &BaseModel) -> Result<Self, WorkerError> {
        Self::load_for_sequences_of(usize::MAX, backend, model)
    }

    /// The same for sequences of at most `tokens` tokens. For a model with a long context this is faster and takes less memory.
    ///
    /// # Errors
    /// As [`Decoder::load`].
    pub fn load_for_sequences_of(tokens: usize, backend: &Arc<B>, model: &BaseModel) -> Result<Self, WorkerError> {
        let architecture = model.architecture().for_sequences_of(tokens);
        Self::from_weights(backend, &architecture, &|name, shape| Ok(linear::frozen(model.tensor(name, shape)?)))
    }

    /// A decoder with this architecture, and weights from a function that gets their Hugging Face names.
    ///
    /// # Errors
    /// The errors of `weights`, and when the device is out of memory.
    pub fn from_weights(
        backend: &Arc<B>,
        architecture: &Architecture,
        weights: &Weights<'_>,
    ) -> Result<Self, WorkerError> {
        let shape @ [vocabulary, hidden] = [architecture.vocab_size, architecture.hidden_size];
        let table = weights(&format!("{}.weight", architecture.embedding_path()), &shape)?;
        let embedding = backend.pack_embedding(table, vocabulary, hidden)?;
        let head = if architecture.tied_embeddings {
            Linear::tied(&**backend, &embedding, shape)?
        } else {
            Linear::place(&**backend, weights(&format!("{HEAD}.weight"), &shape)?, shape, None, None)?
        };
        let linears = architecture.linears().into_iter().map(|linear| (linear.path.clone(), linear)).collect();
        let mut loader =
            Loader { backend: &**backend, architecture, weights, linears, linears_loaded: 0, rotary: Vec::new() };
        let last_mixing = architecture.layers.iter().enumerate().rev().find_map(|(number, layer)| {
            Some((number, layer.blocks.iter().rposition(|block| block::mixes_rows(&block.kind))?))
        });
        let layers = (0..architecture.layers.len()).map(|layer| Layer::load(&mut loader, layer, last_mixing));
        let layers = layers.collect::<Result<_, _>>()?;
        let final_norm = loader.norm(architecture.root(), &architecture.final_norm, hidden)?;
        Ok(Self {
            backend: Arc::clone(backend),
            architecture: architecture.clone(),
            embedding,
            layers,
            final_norm,
            head,
        })
    }
}

/// Gives layers and blocks their weights. They ask for them below their own path.
pub(super) struct Loader<'a, B: Backend> {
    backend: &'a B,
    pub(super) architecture: &'a Architecture,
    weights: &'a Weights<'a>,
    /// By path.
    linears: HashMap<String, LinearSpec>,
    /// Blocks are loaded in order, so this is the number of the next block's first linear layer.
    pub(super) linears_loaded: usize,
    /// Tables by their frequencies and head size.
    rotary: Vec<(Rotary, usize, Arc<B::Rotary>)>,
}

impl<B: Backend> Loader<'_, B> {
    /// The linear layer `name` of the module at `path`.
    pub(super) fn linear(&mut self, path: &str, name: &str) -> Result<Linear<B>, WorkerError> {
        let path = format!("{path}.{name}");
        let unlisted = || WorkerError::Internal(format!("the architecture lists no linear layer {path}"));
        let &LinearSpec { shape, bias, number, .. } = self.linears.get(&path).ok_or_else(unlisted)?;
        self.linears_loaded += 1;
        let bias = bias.then(|| (self.weights)(&format!("{path}.bias"), &shape[..1])).transpose()?;
        let weight = (self.weights)(&format!("{path}.weight"), &shape)?;
        Linear::place(self.backend, weight, shape, bias.as_ref().map(FrozenWeight::to_f32).as_deref(), Some(number))
    }

    /// A norm of the module at `path`, for matrices with `width` columns.
    pub(super) fn norm(&self, path: &str, spec: &NormSpec, width: usize) -> Result<Norm<B>, WorkerError> {
        let weight = (self.weights)(&format!("{path}.{}.weight", spec.module), &[spec.channels])?;
        Ok(Norm::new(spec, self.backend.upload_reals(&weight.to_f32())?, width))
    }

    /// The table of angles for heads of this size. Blocks with the same frequencies share one.
    pub(super) fn rotary(&mut self, rotary: Rotary, head_dim: usize) -> Result<Arc<B::Rotary>, WorkerError> {
        if let Some((.., table)) = self.rotary.iter().find(|known| (known.0, known.1) == (rotary, head_dim)) {
            return Ok(Arc::clone(table));
        }
        let (cos, sin) = rotary::tables(rotary, head_dim, self.architecture.max_positions);
        let table = Arc::new(self.backend.upload_rotary(&cos, &sin, head_dim / 2)?);
        self.rotary.push((rotary, head_dim, Arc::clone(&table)));
        Ok(table)
    }
}
