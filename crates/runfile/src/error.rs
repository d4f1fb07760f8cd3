//! Errors of the run file. Each names the key, its value, where it was set, and what is allowed.

use super::layers::Origin;
use ballast_common::{Coded, ErrorCode};
use std::fmt;
use std::path::PathBuf;

/// Why a run file was refused. When this is returned, nothing has been started, written or opened.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The file is missing, unreadable, or not UTF-8.
    #[error("cannot read the run file {}: {reason}", path.display())]
    Unreadable {
        /// The run file.
        path: PathBuf,
        /// The system's error message.
        reason: String,
    },
    /// The file is not TOML.
    #[error("{}, line {line}, column {column}: not TOML: {reason}", path.display())]
    Syntax {
        /// The run file.
        path: PathBuf,
        /// Line, counted from 1.
        line: usize,
        /// Column in characters, counted from 1.
        column: usize,
        /// The parser's message.
        reason: String,
    },
    /// The key does not exist.
    #[error("unknown key `{key}` ({origin}); {hint}")]
    UnknownKey {
        /// Dotted name of the key.
        key: String,
        /// Where it was set.
        origin: Origin,
        /// The most similar key, or all known ones.
        hint: String,
    },
    /// The value has the wrong type.
    #[error("`{key}` = {value} ({origin}) is {found}; allowed: {allowed}")]
    WrongType {
        /// Dotted name of the key.
        key: &'static str,
        /// The value as written.
        value: String,
        /// Where it was set.
        origin: Origin,
        /// Type of the value, with an article.
        found: &'static str,
        /// What is allowed.
        allowed: String,
    },
    /// The value has the right type but is not allowed.
    #[error("`{key}` = {value} ({origin}) {problem}; allowed: {allowed}")]
    BadValue {
        /// Dotted name of the key.
        key: &'static str,
        /// The value as written.
        value: String,
        /// Where it was set.
        origin: Origin,
        /// What is wrong with it.
        problem: String,
        /// What is allowed.
        allowed: String,
    },
    /// Two values contradict each other.
    #[error(transparent)]
    Contradiction(#[from] Box<Contradiction>),
    /// A required key is not set.
    #[error("`{key}` is missing from {}; set it to {allowed}", path.display())]
    Missing {
        /// Dotted name of the key.
        key: &'static str,
        /// The run file.
        path: PathBuf,
        /// What is allowed.
        allowed: String,
    },
    /// The coordinator would be reachable from other machines without TLS or tokens.
    #[error(
        "`cluster.bind` = {value} ({origin}) listens beyond loopback, where anyone could join the run: set {missing}, as \
         `ballast certs` makes them; or bind to 127.0.0.1, or accept it with --insecure (cluster.insecure = true) on a \
         network you trust"
    )]
    InsecureBind {
        /// The address.
        value: String,
        /// Where it was set.
        origin: Origin,
        /// The settings that are missing.
        missing: &'static str,
    },
}

/// Two values that contradict each other.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{one} contradicts {other}: {why}")]
pub struct Contradiction {
    /// The value that breaks the rule.
    pub one: Side,
    /// The value that it contradicts.
    pub other: Side,
    /// The reason, and what to do.
    pub why: String,
}

/// One of two values that contradict each other.
#[derive(Clone, Debug, PartialEq)]
pub struct Side {
    /// Dotted name of the key.
    pub key: &'static str,
    /// Its value.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` = {} ({})", self.key, self.value, self.origin)
    }
}

impl Coded for ConfigError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Unreadable { .. } | Self::Syntax { .. } => ErrorCode::RunFileUnreadable,
            Self::UnknownKey { .. } => ErrorCode::RunFileUnknownKey,
            Self::WrongType { .. } => ErrorCode::RunFileWrongType,
            Self::BadValue { .. } => ErrorCode::RunFileBadValue,
            Self::Contradiction(_) => ErrorCode::RunFileContradiction,
            Self::Missing { .. } => ErrorCode::RunFileMissingKey,
            Self::InsecureBind { .. } => ErrorCode::InsecureBind,
        }
    }
}
