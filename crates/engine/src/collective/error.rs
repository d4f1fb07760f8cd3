//! How a collective fails.

use super::frame::FrameError;
use ballast_common::{Coded, ErrorCode};
use std::{fmt, io, time::Duration};

/// A neighbour in the ring, as messages name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its position in the generation.
    pub rank: usize,
    /// `host:port` of its ring listener.
    pub address: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rank {} ({})", self.rank, self.address)
    }
}

/// Errors of collectives.
#[derive(Debug, thiserror::Error)]
pub enum CollectiveError {
    /// A neighbour sent a frame that is not the expected one.
    #[error("malformed frame from {peer}: {source}")]
    BadFrame {
        /// The sender.
        peer: Peer,
        /// What is wrong with it.
        source: FrameError,
    },
    /// The connection to a neighbour broke.
    #[error("connection to {peer} lost: {source}")]
    Disconnected {
        /// The neighbour.
        peer: Peer,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The next rank could not be reached, or refused the connection, within the time limit of the handshake.
    #[error("no ring connection with {peer} within {} ms: {last}", waited.as_millis())]
    NotConnected {
        /// The next rank.
        peer: Peer,
        /// The limit.
        waited: Duration,
        /// How the last attempt ended.
        last: String,
    },
    /// The previous rank did not connect within the time limit of the handshake.
    #[error("no ring connection from {peer} within {} ms: {last}", waited.as_millis())]
    NoConnectionFrom {
        /// The previous rank.
        peer: Peer,
        /// The limit.
        waited: Duration,
        /// How the last attempt ended.
        last: String,
    },
    /// The secret with which the ranks connect over NCCL did not arrive within the time limit.
    #[error("{peer} sent no communicator id within {} ms", waited.as_millis())]
    NoCommunicatorId {
        /// The rank that creates it.
        peer: Peer,
        /// The limit.
        waited: Duration,
    },
    /// NCCL failed; with its message.
    #[error("nccl: {0}")]
    Nccl(String),
    /// Rank, world size or listener are unusable.
    #[error("the ring cannot be built: {0}")]
    Setup(String),
    /// Another thread aborted the generation.
    #[error("aborted: {0}")]
    Aborted(String),
    /// An earlier reduction failed.
    #[error("an earlier reduction of this generation failed")]
    Broken,
}

impl CollectiveError {
    /// The rank that could not be reached, if that is what failed.
    #[must_use]
    pub fn unreached(&self) -> Option<usize> {
        match self {
            Self::NotConnected { peer, .. } => Some(peer.rank),
            _ => None,
        }
    }
}

impl Coded for CollectiveError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::BadFrame { .. } => ErrorCode::BadFrame,
            _ => ErrorCode::CollectiveFailed,
        }
    }
}
