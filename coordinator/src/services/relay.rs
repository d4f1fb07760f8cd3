//! Transfers a training state from one rank to the ranks that start from it. The state is kept in memory until they
//! have started.

use crate::messages::{event_loop::ended, view::View};
use ballast_common::Failure;
use ballast_proto::v1::Generation;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::watch;

/// The initial state of a generation.
pub(super) struct HandedOver {
    pub(super) generation: Generation,
    pub(super) state_sha256: Bytes,
    /// Contents of the adapter and optimizer files.
    pub(super) files: [Bytes; 2],
}

/// Holds the state for the other ranks. There is at most one, because there is one generation at a time.
#[derive(Clone)]
pub(super) struct Relay {
    slot: Arc<watch::Sender<Option<Arc<HandedOver>>>>,
}

impl Relay {
    pub(super) fn new() -> Self {
        Self { slot: Arc::new(watch::Sender::new(None)) }
    }

    /// Provides a state until its generation has committed a step or ended.
    pub(super) fn offer(&self, state: HandedOver, start_step: u64, mut view: watch::Receiver<View>) {
        let (slot, generation) = (Arc::clone(&self.slot), state.generation);
        slot.send_replace(Some(Arc::new(state)));
        tokio::spawn(async move {
            // An error means that the run has ended.
            let _ = view.wait_for(|v| !v.alive(generation) || v.committed > start_step).await;
            slot.send_if_modified(|slot| {
                let same = slot.as_ref().is_some_and(|state| state.generation == generation);
                same && slot.take().is_some()
            });
        });
    }

    /// Waits for the state of a generation.
    ///
    /// # Errors
    /// `StaleGeneration` when the generation ends first.
    pub(super) async fn take(
        &self,
        generation: Generation,
        mut view: watch::Receiver<View>,
    ) -> Result<Arc<HandedOver>, Failure> {
        let mut offered = self.slot.subscribe();
        let of_it = |state: &Option<Arc<HandedOver>>| state.as_ref().is_some_and(|s| s.generation == generation);
        tokio::select! {
            biased;
            state = offered.wait_for(of_it) => {
                let state = state.ok().and_then(|state| state.clone());
                state.ok_or_else(|| ended(generation))
            }
            _ = view.wait_for(|v| !v.alive(generation)) => Err(ended(generation)),
        }
    }
}
