//! The model families. Each has a file with all that sets it apart.

mod gemma;
mod gemma3;
pub(crate) mod llama;
mod mistral;
mod olmo2;
mod qwen2;
mod qwen3;
mod smollm3;

use crate::config::Config;
use crate::{Architecture, Error, Hyperparameters};
use serde_json::Value;
use std::fmt;

/// Every supported family, in the order in which messages list them.
static FAMILIES: &[&Family] = &[
    &llama::LLAMA,
    &mistral::MISTRAL,
    &qwen2::QWEN2,
    &qwen3::QWEN3,
    &gemma::GEMMA,
    &gemma3::GEMMA3,
    &gemma3::GEMMA3_TEXT,
    &olmo2::OLMO2,
    &smollm3::SMOLLM3,
];

/// A `model_type` of transformers.
pub struct Family {
    /// Its `model_type`.
    pub name: &'static str,
    /// The class that transformers generates text with.
    pub(crate) class: &'static str,
    /// The values of absent keys: those of its configuration class in transformers, which may save a file without them.
    pub(crate) defaults: fn() -> Value,
    /// Turns a configuration into layers.
    pub(crate) describe: fn(&Config<'_>) -> Result<Architecture, Error>,
    /// Where the decoder is, if it is a part of a multimodal model.
    pub(crate) nesting: Option<Nesting>,
    pub(crate) gguf: InGguf,
}

/// The place of a decoder in a multimodal model. Its keys are in `text_config`.
pub(crate) struct Nesting {
    /// The `model_type` there.
    pub(crate) text_type: &'static str,
    /// Prefixes of tensors in files, each with that of their modules in transformers.
    pub(crate) prefixes: &'static [(&'static str, &'static str)],
}

/// A family as llama.cpp knows it.
#[derive(Clone, Copy)]
pub(crate) struct InGguf {
    /// Its `general.architecture`.
    pub(crate) architecture: &'static str,
    /// Whether llama.cpp's converter interleaves the two rotary halves of each head of queries and keys.
    pub(crate) interleaved: bool,
    /// Adds to the metadata of a file what the family implies. `None` if no model is read from GGUF as this family.
    pub(crate) read: Option<fn(Hyperparameters) -> Hyperparameters>,
    /// What llama.cpp cannot compute of a model, if anything. `None` if only adapters are written as GGUF.
    pub(crate) lacks: Option<Lacks>,
}

/// Names a property of a model.
type Lacks = fn(&Hyperparameters) -> Option<&'static str>;

impl Family {
    /// The family with this `model_type`.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|family| family.name == name)
    }

    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        FAMILIES.iter().copied()
    }

    pub(crate) fn names() -> impl Iterator<Item = &'static str> {
        Self::all().map(|family| family.name)
    }
}

impl PartialEq for Family {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl fmt::Debug for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
