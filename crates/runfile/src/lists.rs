//! Values that can be one item or a list.

use ballast_basemodel::LINEAR_NAMES;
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

    /// The selected module names in the order of a decoder layer.
    #[must_use]
    pub fn names(&self) -> Vec<&'static str> {
        let all = matches!(self, Self::Word(word) if word == Self::ALL_LINEAR);
        let named = |name: &str| match self {
            Self::Word(word) => word == name,
            Self::Names(names) => names.iter().any(|n| n == name),
        };
        Self::KNOWN.iter().copied().filter(|name| all || named(name)).collect()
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
