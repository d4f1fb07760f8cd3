//! Reads a base model: architecture, weights, tokenizer and chat template.
//!
//! The coordinator needs tokenizer, chat template and hash, the workers need the weights. This crate knows neither the
//! gRPC protocol nor any tensor operation. [`ModelSource`] is the location of a model, [`BaseModel`] its content.
//! Everything that is read here is untrusted input and is validated.
// Only `mapped` may contain unsafe code: memory maps need it.
#![deny(unsafe_code)]

mod architecture;
mod base_model;
mod chat_template;
mod config;
mod contain;
mod download;
mod error;
mod family;
mod files;
mod gguf;
mod hash;
mod mapped;
mod safetensors;
mod source;
mod special_tokens;
mod stop;
mod tensor;
mod tokenizer;
mod transformers_files;
mod weights;

pub use architecture::{
    Activation, Architecture, AttentionSpec, BlockKind, BlockSpec, HEAD, Hyperparameters, LINEAR_NAMES, LayerSpec,
    LinearSpec, MlpSpec, NESTED_ROOT, NormSpec, Norms, QkNorm, ROOT, Rotary, RotaryScaling,
};
pub use base_model::{BaseModel, StoredWeights};
pub use contain::{contain, contains_panic};
pub use error::Error;
pub use family::Family;
pub use gguf::{AdaptedLayer, ChangeRow, GgufModel, write_adapter};
pub use source::ModelSource;
pub use special_tokens::SpecialTokens;
pub use tensor::{Elements, GgufType, Tensor};
pub use transformers_files::TransformersFile;
