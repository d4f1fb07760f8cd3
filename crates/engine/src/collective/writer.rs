//! Sends frames on a thread of its own, so that sending and receiving overlap.

use super::AbortHandle;
use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long the last frames may take to be sent when a ring is dropped without a failure.
const FLUSH: Duration = Duration::from_secs(5);

/// Sends frames in order, on a thread of its own.
///
/// The queue is unbounded, so it cannot deadlock. It never holds more than one vector, because after the first round a rank sends one frame
/// for each that it has received.
pub(super) struct FrameWriter {
    queue: Option<Sender<Vec<u8>>>,
    /// Buffers of sent frames, for reuse.
    free: Receiver<Vec<u8>>,
    failure: Arc<OnceLock<io::Error>>,
    finished: Receiver<()>,
    abort: AbortHandle,
}

impl FrameWriter {
    /// Starts the thread with the connection to the next rank. A failed write closes all connections of the ring.
    pub(super) fn spawn(mut socket: TcpStream, abort: AbortHandle) -> io::Result<Self> {
        let (queue, frames) = channel::<Vec<u8>>();
        let (freed, free) = channel();
        let (finish, finished) = channel();
        let failure = Arc::new(OnceLock::new());
        let (failed, aborted) = (Arc::clone(&failure), abort.clone());
        std::thread::Builder::new().name("ring-writer".into()).spawn(move || {
            for frame in frames {
                if let Err(error) = socket.write_all(&frame) {
                    let _ = failed.set(error);
                    aborted.close_sockets();
                    break;
                }
                // Fails if the ring was dropped; then the buffer is not needed.
                let _ = freed.send(frame);
            }
            let _ = socket.shutdown(Shutdown::Write);
            let _ = finish.send(());
        })?;
        Ok(Self { queue: Some(queue), free, failure, finished, abort })
    }

    /// A frame of `len` bytes with unspecified content, if possible in the buffer of an earlier one.
    pub(super) fn frame(&self, len: usize) -> Vec<u8> {
        let mut frame = self.free.try_recv().unwrap_or_default();
        frame.resize(len, 0);
        frame
    }

    /// Queues a frame. Does nothing after a failure: the next read fails, too.
    pub(super) fn send(&self, frame: Vec<u8>) {
        if let Some(queue) = &self.queue {
            let _ = queue.send(frame);
        }
    }

    /// Why a write failed, if one did.
    pub(super) fn failure(&self) -> Option<io::Error> {
        self.failure.get().map(|e| io::Error::new(e.kind(), e.to_string()))
    }
}

impl Drop for FrameWriter {
    /// Waits until the queued frames are sent, as the next rank may still need them. After a failure the sockets are closed, and the thread ends
    /// with its next write at the latest.
    fn drop(&mut self) {
        self.queue = None;
        let _ = self.finished.recv_timeout(FLUSH);
        self.abort.close_sockets();
    }
}
