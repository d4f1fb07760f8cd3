//! Errors of base models.

use ballast_common::{Coded, ErrorCode, Failure};
use std::path::{Path, PathBuf};

/// Why a base model cannot be used. Every message names the file or tensor.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no such model, or `model.source` is invalid.
    #[error("{0}")]
    NotFound(String),
    /// The model uses a feature that is not supported.
    #[error("{place}: {what} is not supported")]
    Unsupported {
        /// The file, and possibly the tensor.
        place: String,
        /// The name of the feature in the file.
        what: String,
    },
    /// The model family is not supported.
    #[error("{}: model type {found} is not supported; supported are {supported}", file.display())]
    ModelType {
        /// The file that names it.
        file: PathBuf,
        /// The family, escaped for output.
        found: String,
        /// All supported families.
        supported: String,
    },
    /// A file is malformed.
    #[error("{}: {what}", file.display())]
    Malformed {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// A tensor is missing, has the wrong shape, or contains NaN or infinity.
    #[error("tensor {name} of {}: {what}", file.display())]
    Tensor {
        /// Its Hugging Face name.
        name: String,
        /// The file that contains it, or should.
        file: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The model's files were modified while they were in use.
    #[error("{} changed while it was in use: train with files that stay as they are", file.display())]
    Changed {
        /// The file.
        file: PathBuf,
    },
    /// The model cannot be had from the hub.
    #[error(transparent)]
    Hub(#[from] ballast_hub::Error),
    /// The tokenizer cannot be loaded or rebuilt.
    #[error("tokenizer of {}: {what}", file.display())]
    Tokenizer {
        /// Its file.
        file: PathBuf,
        /// What is wrong with it.
        what: String,
    },
}

impl Error {
    pub(crate) fn unsupported(place: impl Into<String>, what: impl Into<String>) -> Self {
        Self::Unsupported { place: place.into(), what: what.into() }
    }

    /// `found` is the value in the file, `supported` are the allowed ones.
    pub(crate) fn model_type(file: &Path, found: &str, supported: impl Iterator<Item = &'static str>) -> Self {
        Self::ModelType {
            file: file.to_owned(),
            found: found.chars().take(60).flat_map(char::escape_debug).collect(),
            supported: supported.collect::<Vec<_>>().join(", "),
        }
    }

    pub(crate) fn malformed(file: &Path, what: impl Into<String>) -> Self {
        Self::Malformed { file: file.to_owned(), what: what.into() }
    }

    pub(crate) fn tensor(file: &Path, name: &str, what: impl Into<String>) -> Self {
        Self::Tensor { name: name.to_owned(), file: file.to_owned(), what: what.into() }
    }

    pub(crate) fn tokenizer(file: &Path, what: impl Into<String>) -> Self {
        Self::Tokenizer { file: file.to_owned(), what: what.into() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl Coded for Error {
    fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound(_) => ErrorCode::ModelNotFound,
            Self::Unsupported { .. } | Self::ModelType { .. } => ErrorCode::ModelUnsupported,
            Self::Malformed { .. } => ErrorCode::ModelMalformed,
            Self::Tensor { .. } => ErrorCode::ModelTensor,
            Self::Changed { .. } => ErrorCode::ModelMismatch,
            Self::Hub(error) => error.code(),
            Self::Tokenizer { .. } => ErrorCode::Tokenizer,
        }
    }
}
