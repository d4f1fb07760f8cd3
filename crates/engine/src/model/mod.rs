//! One decoder for every LLaMA-like family, described by [`Architecture`], written over the [`Backend`] contract.
//!
//! The backward pass is written by hand and computes only what LoRA needs: no gradient of a frozen weight, and none below the lowest
//! adapter.

mod backward;
mod batch;
mod decode;
mod forward;
mod load;
mod norms;
mod rotary;
mod states;
mod trace;

pub use backward::OnLayer;
pub use batch::{Batch, Rows};
pub use decode::DecodeCache;
pub use forward::{Keep, Tape};
pub use load::Weights;

use crate::lora::Adapter;
use crate::progress::Progress;
use ballast_basemodel::{Architecture, Projection};
use ballast_kernels::{AttentionShape, Backend, GatedActivation, Head, NormKind};
use norms::OutputNorm;
use std::sync::Arc;

/// The base model on a device.
pub struct Decoder<B: Backend> {
    backend: Arc<B>,
    architecture: Architecture,
    attention: AttentionShape,
    norm_kind: NormKind,
    activation: GatedActivation,
    embedding: B::Embedding,
    layers: Vec<Layer<B>>,
    final_norm: B::Reals,
    head: B::Linear,
    rotary: B::Rotary,
}

/// The frozen weights of one layer.
struct Layer<B: Backend> {
    /// Norms before attention and before the MLP, if the family has them.
    attention_norm: Option<B::Reals>,
    mlp_norm: Option<B::Reals>,
    /// By [`Projection`].
    projections: [FrozenProjection<B>; Projection::ALL.len()],
}

struct FrozenProjection<B: Backend> {
    linear: B::Linear,
    /// Norm after the projection, if the family has one.
    norm: Option<OutputNorm<B>>,
}

impl<B: Backend> Layer<B> {
    fn projection(&self, projection: Projection) -> &FrozenProjection<B> {
        &self.projections[projection as usize]
    }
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
        Head { weight: &self.head, softcap: None }
    }

    fn width(&self, projection: Projection) -> usize {
        self.architecture.projection_shape(projection).0
    }
}
