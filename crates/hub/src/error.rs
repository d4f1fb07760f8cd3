//! Errors of downloads.

use ballast_common::{Coded, ErrorCode};

/// Why files cannot be had from the hub. No message contains the token.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The model or its file does not exist, or the settings, certificates or cache for the hub are unusable.
    #[error("{0}")]
    NotFound(String),
    /// The data set, subset or split does not exist.
    #[error("{0}")]
    Dataset(String),
    /// A download failed. Trying again may help.
    #[error("cannot download {repo}: {what}")]
    Download {
        /// `hf:owner/name`.
        repo: String,
        /// Why, and what to do.
        what: String,
    },
}

impl Coded for Error {
    fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound(_) => ErrorCode::ModelNotFound,
            Self::Dataset(_) => ErrorCode::DataUnreadable,
            Self::Download { .. } => ErrorCode::ModelDownload,
        }
    }
}
