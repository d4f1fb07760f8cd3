//! Handles signals while nothing needs to be saved, as when a run is being prepared.

use crate::failure;
use crate::screen::Screen;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_launch::run::catch_signals;
use ballast_worker::signals::StopSignals;
use std::thread::{self, JoinHandle};
use tokio::sync::oneshot;

/// Ends the process on a stop signal. Without this, the exit code would be less specific, and the first process in a
/// container would ignore the signal.
pub(crate) struct Preparing {
    over: oneshot::Sender<()>,
    listening: JoinHandle<StopSignals>,
}

impl Preparing {
    /// Starts to handle signals, during work whose `end` the message names.
    pub(crate) fn until(end: &'static str, screen: &Screen) -> Result<Self, Failure> {
        let cannot = |e| Failure::new(ErrorCode::Internal, format!("signals cannot be listened to: {e}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot)?;
        let mut signals = runtime.block_on(async { catch_signals() })?;
        let (over, mut ready) = oneshot::channel::<()>();
        let screen = screen.clone();
        let listen = move || {
            let name = runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = &mut ready => None,
                    name = signals.next() => Some(name),
                }
            });
            if let Some(name) = name {
                let message = format!("{name}: stopped as asked before {end}; start it again");
                failure::tell(&Failure::new(ErrorCode::Interrupted, message), &screen);
                std::process::exit(exit::RETRY.into());
            }
            signals
        };
        let listening = thread::Builder::new().name("signals".into()).spawn(listen).map_err(cannot)?;
        Ok(Self { over, listening })
    }

    /// Stops handling signals and returns them to the caller. No signal is lost in between.
    pub(crate) fn over(self) -> Result<StopSignals, Failure> {
        // The thread runs until then.
        let _ = self.over.send(());
        self.listening.join().map_err(|_| Failure::new(ErrorCode::Internal, "signals were not listened to"))
    }
}
