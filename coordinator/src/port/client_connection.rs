//! A client's connection, as used by [`super::incoming`] and [`super::guard`].

use super::{
    limits::{LINES, Limits},
    rate::Bucket,
};
use crate::security::Tokens;
use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// The state of one client connection.
pub(crate) struct ClientConnection {
    pub(super) peer: SocketAddr,
    /// There are too many connections: every call is refused.
    pub(super) surplus: bool,
    /// The tokens when the connection was opened. Without tokens every client has all roles.
    pub(super) tokens: Option<Arc<Tokens>>,
    since: Instant,
    admitted: AtomicBool,
    refusals: AtomicU32,
    calls: Mutex<Bucket>,
    lines: Mutex<Bucket>,
    /// Cancelled when the connection must be closed.
    out: CancellationToken,
    /// The permit for connections that are not authenticated, released after authentication.
    place: Mutex<Option<OwnedSemaphorePermit>>,
}

impl ClientConnection {
    pub(super) fn new(
        peer: SocketAddr,
        surplus: bool,
        place: OwnedSemaphorePermit,
        tokens: Option<Arc<Tokens>>,
        limits: &Limits,
    ) -> Self {
        let since = Instant::now();
        Self {
            peer,
            surplus,
            tokens,
            since,
            calls: Mutex::new(Bucket::new(limits.calls, since)),
            lines: Mutex::new(Bucket::new(LINES, since)),
            admitted: AtomicBool::new(false),
            refusals: AtomicU32::new(0),
            out: CancellationToken::new(),
            place: Mutex::new(Some(place)),
        }
    }

    /// Whether another call is within the rate limit.
    pub(super) fn may_call(&self) -> bool {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).take(Instant::now())
    }

    /// Whether another log line about this connection is within the rate limit.
    pub(super) fn may_log(&self) -> bool {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).take(Instant::now())
    }

    /// Marks the connection as authenticated, which makes room for another new one.
    pub(super) fn admit(&self) {
        if !self.admitted.swap(true, Ordering::Relaxed) {
            drop(self.place.lock().unwrap_or_else(PoisonError::into_inner).take());
        }
    }

    /// Counts a refused call and returns whether it was the first one.
    pub(super) fn refuse(&self, limits: &Limits) -> bool {
        let earlier = self.refusals.fetch_add(1, Ordering::Relaxed);
        if earlier + 1 >= limits.refusals {
            self.out.cancel();
        }
        earlier == 0
    }

    /// Waits until the connection must be closed: after too many refused calls, or if it did not authenticate in time.
    pub(super) async fn must_close(&self, limits: Limits) {
        let late = async {
            sleep_until(self.since + limits.admission).await;
            if self.admitted.load(Ordering::Relaxed) {
                std::future::pending().await
            }
        };
        tokio::select! {
            biased;
            () = self.out.cancelled() => tracing::warn!(peer = %self.peer, "closed: too many calls were refused"),
            () = late => tracing::warn!(peer = %self.peer, "closed: no admitted call in {:?}", limits.admission),
        }
    }
}
