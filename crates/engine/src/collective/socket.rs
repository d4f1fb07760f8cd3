//! Blocking reads with deadline and abort, and detection of unreachable machines.

use super::{AbortHandle, CollectiveError};
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind, Read};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// A blocked read wakes up this often to check deadline and abort.
const SLICE: Duration = Duration::from_millis(100);
/// A machine that answers none of this number of keep-alive probes is unreachable.
const PROBES: u32 = 3;

/// Why a read failed.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The deadline passed.
    TimedOut,
    /// Another thread aborted the generation.
    Aborted(CollectiveError),
    /// The connection failed, or ended within a frame.
    Io(io::Error),
}

/// Prepares a connection for frames: small frames are sent without delay, and blocked reads wake up every [`SLICE`].
pub(super) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(SLICE))
}

/// Makes the connection fail when the other machine does not answer for about `lease`, but at least five seconds. Without this, a rank that
/// only reads would never notice a broken network. The system answers the probes, so slow or stopped processes do not matter.
pub(super) fn probe(socket: &TcpStream, lease: Duration) -> io::Result<()> {
    // The system counts in whole seconds. A lease of five seconds is two of silence and three probes.
    let interval = (lease / (PROBES + 2)).max(Duration::from_secs(1));
    let probing = TcpKeepalive::new().with_time(2 * interval).with_interval(interval).with_retries(PROBES);
    SockRef::from(socket).set_tcp_keepalive(&probing)
}

/// Fills `buffer` from a prepared socket.
pub(super) fn read_exact(
    mut socket: &TcpStream,
    mut buffer: &mut [u8],
    deadline: Option<Instant>,
    abort: &AbortHandle,
) -> Result<(), ReadError> {
    while !buffer.is_empty() {
        let read = match socket.read(buffer) {
            Ok(0) => Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => Ok(0),
            other => other,
        };
        let read = match read {
            Ok(read) => read,
            Err(e) => {
                abort.check().map_err(ReadError::Aborted)?;
                return Err(ReadError::Io(e));
            }
        };
        buffer = buffer.split_at_mut(read).1;
        if read == 0 {
            // An abort does not close sockets that are not watched yet.
            abort.check().map_err(ReadError::Aborted)?;
        }
        if !buffer.is_empty() && deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(ReadError::TimedOut);
        }
    }
    Ok(())
}
