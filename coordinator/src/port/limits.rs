//! All limits of the coordinator's port. `docs/guides/security.md` lists them.

use super::rate::Rate;
use std::time::Duration;

/// Limits for clients. Tests use lower ones.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Number of authenticated connections. Without tokens any successful call authenticates a connection.
    pub connections: usize,
    /// Number of connections that are not authenticated yet. Further ones are closed immediately.
    pub unauthenticated: usize,
    /// Time from connecting to the first successful call, including the TLS handshake.
    pub admission: Duration,
    /// Number of refused calls after which a connection is closed.
    pub refusals: u32,
    /// Rate of calls per connection. A worker makes a handful of calls per generation, and two per evaluation task.
    pub calls: Rate,
    /// Rate of messages per session. A worker sends two per second and one after every step. After an interruption the
    /// delayed ones arrive all at once.
    pub messages: Rate,
}

impl Limits {
    /// The limits for a run with this many workers. Each may reconnect before its old connection is closed, all may
    /// connect at the same time, and some observers may be connected.
    #[must_use]
    pub fn of(workers: u32) -> Self {
        Self {
            connections: 2 * workers as usize + 64,
            unauthenticated: workers as usize + 128,
            admission: Duration::from_secs(10),
            refusals: 16,
            calls: Rate { burst: 10_000, a_second: 2_000 },
            messages: Rate { burst: 10_000, a_second: 2_000 },
        }
    }
}

/// Rate of log lines about refused calls, per connection.
pub(crate) const LINES: Rate = Rate { burst: 16, a_second: 1 };
/// Maximum size of a message: a part of a checkpoint, with some reserve.
pub(crate) const MESSAGE: usize = 8 << 20;
/// Maximum size of the result of a task without training: hidden states of all layers of a large model.
pub(crate) const RESULT: usize = 128 << 20;
/// Maximum size of a call's headers.
pub(crate) const HEADERS: u32 = 16 << 10;
/// Maximum number of simultaneous calls per connection; a worker has a handful.
pub(crate) const CALLS: u32 = 32;
/// Interval for checking the expiry of the coordinator's certificate.
pub(crate) const CERTIFICATE: Duration = Duration::from_secs(12 * 60 * 60);
/// Interval and timeout of HTTP/2 pings, which detect broken connections.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(10);
/// Maximum time for a short response, or for the start of a stream.
pub(crate) const ANSWER: Duration = Duration::from_secs(30);
/// Maximum time for uploading a training state.
pub(crate) const UPLOAD: Duration = Duration::from_secs(3600);
/// Maximum time until a download starts: first the checkpoint is read and verified, or another worker uploads its
/// state.
pub(crate) const DOWNLOAD: Duration = UPLOAD;
