//! Aborts a collective from another thread.

use super::CollectiveError;
use std::fmt;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Aborts the collectives of one generation: blocked calls return [`CollectiveError::Aborted`] at once. Created before the ring, so that it
/// can also abort the handshake. Clones share one state.
#[derive(Clone, Default)]
pub struct AbortHandle(Arc<Mutex<State>>);

/// Called with the reason of the abort.
type OnAbort = Box<dyn FnOnce(&str) + Send>;

#[derive(Default)]
struct State {
    reason: Option<String>,
    sockets: Vec<TcpStream>,
    /// Called on abort.
    callbacks: Vec<OnAbort>,
}

impl AbortHandle {
    /// A new handle, not aborted.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Aborts the generation. Of several calls, the first reason counts.
    pub fn abort(&self, reason: &str) {
        let mut state = self.state();
        let reason = state.reason.get_or_insert_with(|| reason.to_owned()).clone();
        state.close_sockets();
        state.callbacks.drain(..).for_each(|callback| callback(&reason));
    }

    /// Fails if the generation was aborted.
    pub(super) fn check(&self) -> Result<(), CollectiveError> {
        self.reason().map_or(Ok(()), Err)
    }

    /// Why the generation was aborted, if it was.
    #[must_use]
    pub fn reason(&self) -> Option<CollectiveError> {
        self.state().reason.clone().map(CollectiveError::Aborted)
    }

    /// Lets [`AbortHandle::abort`] close this socket.
    pub(super) fn watch(&self, socket: &TcpStream) -> std::io::Result<()> {
        let mut state = self.state();
        state.sockets.push(socket.try_clone()?);
        if state.reason.is_some() {
            state.close_sockets();
        }
        Ok(())
    }

    /// Calls `callback` with the reason when the generation is aborted, or now if it has been. The callback must be quick and must not use this
    /// handle.
    pub fn on_abort(&self, callback: impl FnOnce(&str) + Send + 'static) {
        let mut state = self.state();
        match &state.reason {
            Some(reason) => callback(reason),
            None => state.callbacks.push(Box::new(callback)),
        }
    }

    /// Closes the watched sockets, so that the neighbours notice a failure at once.
    pub(super) fn close_sockets(&self) {
        self.state().close_sockets();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for AbortHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AbortHandle").field("reason", &self.state().reason).finish_non_exhaustive()
    }
}

impl State {
    fn close_sockets(&mut self) {
        for socket in self.sockets.drain(..) {
            // Fails only if the socket is closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn callbacks_get_the_first_reason_before_and_after_the_abort() {
        let (abort, (sender, reasons)) = (AbortHandle::new(), mpsc::channel::<String>());
        let callback = || {
            let sender = sender.clone();
            move |reason: &str| sender.send(reason.to_owned()).unwrap()
        };
        abort.on_abort(callback());
        assert!(reasons.try_recv().is_err());
        abort.abort("a worker is gone");
        abort.abort("another reason");
        abort.on_abort(callback());
        assert_eq!(reasons.try_iter().collect::<Vec<_>>(), ["a worker is gone"; 2]);
    }
}
