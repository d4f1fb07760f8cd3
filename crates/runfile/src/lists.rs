//! Values that can be one item or a list.

use ballast_basemodel::{Architecture, LINEAR_NAMES};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The linear layers that get an adapter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TargetModules {
    /// The word `all-linear`.
    Word(String),
    /// Module names.
    Names(Vec<String>),
}

/// Sources of rows: each is a file, a folder, a pattern, or a data set on the hub.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Paths {
    /// One source.
    One(PathBuf),
    /// Several sources, read in this order.
    Many(Vec<PathBuf>),
}

impl TargetModules {
    /// The word for all linear layers of the decoder.
    pub const ALL_LINEAR: &'static str = "all-linear";

    /// All names of modules that can have an adapter, in the order of a decoder layer.
    pub const KNOWN: &'static [&'static str] = &LINEAR_NAMES;

    /// The names of the modules of a model that are selected, in the order of a decoder layer. Whole paths, which only
    /// `lora.from` brings, follow them.
    #[must_use]
    pub fn names(&self, architecture: &Architecture) -> Vec<String> {
        let mut names = match self {
            Self::Word(word) if word == Self::ALL_LINEAR => {
                architecture.linear_names().into_iter().map(str::to_owned).collect()
            }
            Self::Word(word) => vec![word.clone()],
            Self::Names(names) => names.clone(),
        };
        names.sort_by_key(|name| Self::KNOWN.iter().position(|known| known == name).unwrap_or(usize::MAX));
        names
    }
}

impl Paths {
    /// The sources in order.
    #[must_use]
    pub fn as_slice(&self) -> &[PathBuf] {
        match self {
            Self::One(path) => std::slice::from_ref(path),
            Self::Many(paths) => paths,
        }
    }
}

impl Default for Paths {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}
