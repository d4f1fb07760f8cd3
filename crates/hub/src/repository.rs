//! Repositories on the hub, and rules for names.

use crate::Error;
use std::fmt;

/// The revision that is taken if none is named.
pub const DEFAULT_REVISION: &str = "main";
/// Maximum length of an owner, a name, or a part of a revision.
const MAX_NAME: usize = 200;

/// The kind of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Model,
    Dataset,
}

/// A repository on the hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Repository {
    pub(crate) kind: Kind,
    /// `owner/name`.
    pub(crate) name: String,
}

impl Repository {
    pub(crate) fn model(name: &str) -> Self {
        Self { kind: Kind::Model, name: name.to_owned() }
    }

    pub(crate) fn dataset(name: &str) -> Self {
        Self { kind: Kind::Dataset, name: name.to_owned() }
    }

    /// The name for this kind in the hub's API and in the cache.
    pub(crate) fn collection(&self) -> &'static str {
        match self.kind {
            Kind::Model => "models",
            Kind::Dataset => "datasets",
        }
    }

    /// The error for a missing repository or file.
    pub(crate) fn not_found(&self, message: String) -> Error {
        match self.kind {
            Kind::Model => Error::NotFound(message),
            Kind::Dataset => Error::Dataset(message),
        }
    }

    /// The path of its page and files on the hub.
    pub(crate) fn path(&self) -> Vec<&str> {
        let collection = (self.kind == Kind::Dataset).then_some("datasets");
        collection.into_iter().chain(self.name.split('/')).collect()
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hf:{}", self.name)
    }
}

/// Whether the hub allows this name. Such names are also safe in paths.
#[must_use]
pub fn is_name(part: &str) -> bool {
    (1..=MAX_NAME).contains(&part.len())
        && !part.starts_with('.')
        && !part.contains("..")
        && part.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

/// Whether this is a valid name of a branch, tag or commit.
#[must_use]
pub fn is_revision(text: &str) -> bool {
    text.split('/').all(is_name)
}

/// Whether this is a full commit hash.
pub(crate) fn is_commit(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Whether a file name from the hub stays within its directory.
pub(crate) fn is_file_name(path: &str) -> bool {
    let is_part = |part: &str| !part.is_empty() && part != "." && part != ".." && !part.contains(['\\', '\0']);
    path.len() <= 1024 && path.split('/').all(is_part)
}
