//! The decoder of every family, as an [`Architecture`] describes it, written over the [`Backend`] contract.
//!
//! A [`Decoder`] is a list of layers. A layer (`layer.rs`) owns the residual stream, the norms around its blocks, and
//! recomputation. A block (`block/`) owns its weights, both passes and its cache. Every pass is the one loop of
//! `forward.rs`.
//!
//! The backward pass is written by hand and computes only what LoRA needs: no gradient of a frozen weight, and none below the lowest
//! adapter.

mod backward;
mod batch;
mod block;
mod context;
mod decode;
mod forward;
mod layer;
mod linear;
mod load;
mod norm;
mod rotary;
mod states;
mod trace;

pub use backward::OnLayer;
pub use batch::{Batch, Rows};
pub(crate) use block::shares_prefixes;
pub use decode::DecodeCache;
pub use forward::{Keep, Tape};
pub use load::Weights;

use crate::lora::Adapter;
use crate::progress::Progress;
use ballast_basemodel::Architecture;
use ballast_kernels::{Backend, Head};
use layer::Layer;
use linear::Linear;
use norm::Norm;
use std::sync::Arc;

/// The base model on a device.
pub struct Decoder<B: Backend> {
    backend: Arc<B>,
    architecture: Architecture,
    embedding: B::Embedding,
    layers: Vec<Layer<B>>,
    final_norm: Norm<B>,
    head: Linear<B>,
}

/// Input of a forward or backward pass.
pub struct Pass<'a, B: Backend> {
    /// The tokens.
    pub batch: &'a Batch<B>,
    /// The adapter; `None` for the base model.
    pub adapter: Option<&'a Adapter<'a, B>>,
    /// Ticked with every layer.
    pub progress: &'a Progress,
}

impl<B: Backend> Decoder<B> {
    /// The decoder's architecture.
    #[must_use]
    pub fn architecture(&self) -> &Architecture {
        &self.architecture
    }

    /// The decoder's backend.
    #[must_use]
    pub fn backend(&self) -> &Arc<B> {
        &self.backend
    }

    /// The output head.
    #[must_use]
    pub fn head(&self) -> Head<'_, B> {
        Head { weight: self.head.weight(), softcap: self.architecture.logit_softcap }
    }
}
