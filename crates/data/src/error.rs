//! Errors in the data of a run.

use ballast_common::{Coded, ErrorCode, Failure};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

/// The position of a row: its file and its place in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The file.
    pub file: Arc<Path>,
    /// The place.
    pub place: Place,
}

/// A place in a data file. Lines are counted from 1, elements and rows from 0, as editors and programs do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A line of a JSONL file.
    Line(u64),
    /// An element of a JSON array.
    Element(u64),
    /// A row of a Parquet file.
    Row(u64),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place {
            Place::Line(line) => write!(f, "{}, line {line}", self.file.display()),
            Place::Element(index) => write!(f, "{}, element {index}", self.file.display()),
            Place::Row(index) => write!(f, "{}, row {index}", self.file.display()),
        }
    }
}

/// An error while data is prepared.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// A file cannot be opened, read, decompressed or parsed as a whole.
    #[error("cannot read {path}: {reason}", path = path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// A row is malformed.
    #[error("{origin}: {problem}")]
    BadRow {
        /// Which row.
        origin: Origin,
        /// What is wrong, naming the field.
        problem: String,
    },
    /// The chat template does not compile, or cannot render a row.
    #[error("{0}")]
    Template(String),
    /// No row is left to train on.
    #[error("{0}")]
    Empty(String),
    /// A sample is longer than allowed.
    #[error(
        "{origin}: the sample has {tokens} tokens, more than {max_tokens}{why}; set data.on_too_long to \"truncate\" or \"skip\"{raise}",
        why = why_no_more(*by_model),
        raise = or_raise_it(*by_model)
    )]
    TooLong {
        /// The row.
        origin: Origin,
        /// Length of the sample.
        tokens: usize,
        /// `data.max_tokens`, or the base model's own limit.
        max_tokens: usize,
        /// Whether the limit is the model's.
        by_model: bool,
    },
    /// A prompt is longer than the base model supports.
    #[error(
        "{origin}: the prompt has {tokens} tokens, more than {max_tokens}{why}; shorten it{raise}",
        why = why_no_more(*by_model),
        raise = or_raise_it(*by_model)
    )]
    PromptTooLong {
        /// The row.
        origin: Origin,
        /// Length of the prompt.
        tokens: usize,
        /// `data.max_tokens`, or the base model's own limit.
        max_tokens: usize,
        /// Whether the limit is the model's.
        by_model: bool,
    },
    /// `data.max_tokens` is higher than the base model supports.
    #[error(
        "data.max_tokens = {max_tokens}, but the base model has only {max_positions} positions; allowed: at most these"
    )]
    MaxTokens {
        /// `data.max_tokens`.
        max_tokens: usize,
        /// The base model's limit.
        max_positions: usize,
    },
    /// The rows were already rewritten by LookAhead.
    #[error("{0}")]
    LookAheadTwice(String),
    /// The preview would show every answer completely.
    #[error("{0}")]
    LookAheadShortAnswers(String),
    /// The tokenizer failed, or does not fit the base model.
    #[error("{0}")]
    Tokenizer(String),
    /// The cache of prepared sets, or the directory for prepared rows, cannot be used.
    #[error("{path}: {reason}", path = path.display())]
    Cache {
        /// File or directory.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// A data set on the hub cannot be downloaded.
    #[error("{message}")]
    Hub {
        /// Its name in the run file.
        named: PathBuf,
        /// The hub's error code.
        code: ErrorCode,
        /// The hub's error message.
        message: String,
    },
    /// The base model cannot be read.
    #[error("{message}")]
    Model {
        /// The error code.
        code: ErrorCode,
        /// The error message.
        message: String,
    },
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl Coded for DataError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Unreadable { .. } => ErrorCode::DataUnreadable,
            Self::BadRow { .. } => ErrorCode::DataBadRow,
            Self::Template(_) => ErrorCode::ChatTemplate,
            Self::Empty(_) => ErrorCode::DataEmpty,
            Self::TooLong { .. } | Self::PromptTooLong { .. } => ErrorCode::DataTooLong,
            Self::MaxTokens { .. } => ErrorCode::RunFileBadValue,
            Self::LookAheadTwice(_) => ErrorCode::LookAheadTwice,
            Self::LookAheadShortAnswers(_) => ErrorCode::LookAheadShortAnswers,
            Self::Tokenizer(_) => ErrorCode::Tokenizer,
            Self::Cache { .. } => ErrorCode::DataCache,
            Self::Hub { code, .. } | Self::Model { code, .. } => *code,
        }
    }
}

/// Explains a limit that comes from the model.
fn why_no_more(by_model: bool) -> &'static str {
    if by_model { ", which is all that the base model has positions for" } else { "" }
}

/// Suggests to raise a limit that is a setting.
fn or_raise_it(by_model: bool) -> &'static str {
    if by_model { "" } else { ", or raise data.max_tokens" }
}

impl DataError {
    /// The data file with the error, unless the message is about settings.
    #[must_use]
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::Unreadable { path, .. } | Self::Hub { named: path, .. } => Some(path),
            Self::BadRow { origin, .. } => Some(&origin.file),
            _ => None,
        }
    }

    /// Error for an unreadable file.
    pub(crate) fn unreadable(path: &Path, reason: impl fmt::Display) -> Self {
        Self::Unreadable { path: path.to_owned(), reason: reason.to_string() }
    }

    /// Error for a malformed row.
    pub(crate) fn bad_row(origin: &Origin, problem: impl Into<String>) -> Self {
        Self::BadRow { origin: origin.clone(), problem: problem.into() }
    }

    /// Error for a failure of the cache or of prepared rows.
    pub(crate) fn cache(path: &Path, reason: &io::Error) -> Self {
        Self::Cache { path: path.to_owned(), reason: reason.to_string() }
    }
}
