//! Saves received states as checkpoints and handles failures.

use crate::{
    membership::Event,
    messages::{command::Command, event_loop::EventLoopHandle},
    plan::blueprint::Blueprint,
};
use ballast_common::{Blocking, ErrorCode, Failure, fault};
use ballast_proto::v1::Generation;
use ballast_runfile::OnFailure;
use ballast_storage::checkpoint::{
    self, ADAPTER_MODEL, OPTIMIZER, SaveRequest, Store, validate_adapter, validate_optimizer,
};
use bytes::Bytes;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// Saves checkpoints one at a time.
pub(crate) struct Saver {
    event_loop: EventLoopHandle,
    blueprint: Arc<Blueprint>,
    store: Arc<dyn Store>,
    blocking: Blocking,
    /// Step of the newest checkpoint.
    newest: Mutex<Option<u64>>,
}

/// Why a checkpoint was not saved.
enum SaveError {
    /// The state is invalid.
    Refused(Failure),
    /// The store failed, or belongs to another coordinator now.
    Failed(Failure),
    /// The store does not respond, and the run cannot wait any longer.
    Overdue(Failure),
}

impl Saver {
    /// `newest` is the step of the newest existing checkpoint.
    pub(crate) fn new(
        event_loop: EventLoopHandle,
        blueprint: Arc<Blueprint>,
        store: Arc<dyn Store>,
        blocking: Blocking,
        newest: Option<u64>,
    ) -> Self {
        Self { event_loop, blueprint, store, blocking, newest: Mutex::new(newest) }
    }

    /// Saves the state of a committed step. If a newer checkpoint exists, the state is ignored, because saving it would
    /// remove a newer one.
    ///
    /// # Errors
    /// When the state is invalid, which is the worker's fault. When the store fails, the settings decide; an error then
    /// means that the run ends.
    pub(crate) async fn save(
        self: &Arc<Self>,
        step: u64,
        generation: Generation,
        state_sha256: Bytes,
        files: [Bytes; 2],
    ) -> Result<(), Failure> {
        let saver = Arc::clone(self);
        // Continue even if the worker disconnects.
        let saving = tokio::spawn(async move { saver.save_in_turn(step, generation, state_sha256, files).await });
        saving.await.unwrap_or_else(|e| Err(Failure::new(ErrorCode::Internal, e.to_string())))
    }

    async fn save_in_turn(
        &self,
        step: u64,
        generation: Generation,
        state_sha256: Bytes,
        files: [Bytes; 2],
    ) -> Result<(), Failure> {
        let mut newest = self.newest.lock().await;
        if newest.is_some_and(|newest| newest >= step) {
            return Ok(());
        }
        self.event_loop.tell(Command::Event(Event::CheckpointBegun { step })).await?;
        // The step may have become void meanwhile. From here on, the membership waits for this checkpoint.
        let recorded = self.event_loop.ask(|reply| Command::StateOf(step, reply)).await?;
        let protected = self.event_loop.ask(|reply| Command::Protected(step, reply)).await?;
        let (blueprint, store) = (Arc::clone(&self.blueprint), Arc::clone(&self.store));
        let saving = self.blocking.run(move || {
            if recorded.as_deref() != Some(&*state_sha256) {
                let message = format!("the state of step {step} is not the one that was committed");
                return Err(SaveError::Refused(Failure::new(ErrorCode::StateDiverged, message)));
            }
            write(&blueprint, &*store, step, generation, &state_sha256, &files, protected)
        });
        match self.in_time(step, saving).await {
            Ok(directory) => {
                *newest = Some(step);
                let path = checkpoint::locate(&*self.store, &directory);
                self.event_loop.tell(Command::Saved { step, directory, path }).await
            }
            Err(SaveError::Refused(failure)) => {
                self.event_loop.tell(Command::Event(Event::CheckpointFailed { step })).await?;
                Err(failure)
            }
            Err(SaveError::Failed(failure)) => self.failed(step, failure).await,
            Err(SaveError::Overdue(failure)) => {
                // No other checkpoint may be saved: if the store responds again, it would delete newer ones.
                *newest = Some(u64::MAX);
                self.end(step, failure).await
            }
        }
    }

    /// Waits for the store. If it takes too long, the settings decide: the run ends, or it continues without
    /// checkpoints as long as a generation trains, however long a step takes. At the end of the run, or if no worker
    /// holds the newest state, it has to wait for this checkpoint. Nothing else may be written meanwhile, because the
    /// store may still respond.
    async fn in_time(
        &self,
        step: u64,
        saving: impl Future<Output = Result<Result<String, SaveError>, Failure>>,
    ) -> Result<String, SaveError> {
        let policy = &self.blueprint.run.checkpoint;
        let limit = Duration::from_millis(policy.save_ms);
        let mut saving = pin!(saving);
        let mut committed = self.event_loop.view.borrow().committed;
        loop {
            if let Ok(saved) = tokio::time::timeout(limit, saving.as_mut()).await {
                return saved.unwrap_or_else(|failure| Err(SaveError::Failed(failure)));
            }
            let reason = format!("the store has not answered for {limit:?} (checkpoint.save_ms)");
            let view = *self.event_loop.view.borrow();
            let before = std::mem::replace(&mut committed, view.committed);
            if policy.on_failure == OnFailure::Stop || (committed == before && !view.trains()) {
                return Err(SaveError::Overdue(Failure::new(ErrorCode::StorageFailed, reason)));
            }
            self.event_loop.tell(Command::Overdue { step, reason }).await.map_err(SaveError::Failed)?;
        }
    }

    /// Handles a failure of the store. A full disk may have space later, but a store that another coordinator has taken
    /// over will not come back.
    async fn failed(&self, step: u64, failure: Failure) -> Result<(), Failure> {
        let last = step >= self.event_loop.view.borrow().end_step;
        let policy = self.blueprint.run.checkpoint.on_failure;
        if failure.code == ErrorCode::StorageFailed && policy == OnFailure::Continue && !last {
            return self.event_loop.tell(Command::NotSaved { step, reason: failure.message }).await;
        }
        self.end(step, failure).await
    }

    /// Ends the run because it needs this checkpoint.
    async fn end(&self, step: u64, failure: Failure) -> Result<(), Failure> {
        let last = step >= self.event_loop.view.borrow().end_step;
        let which = if last { format!("the last step, {step},") } else { format!("step {step}") };
        let message = format!("the checkpoint of {which} cannot be saved: {}", failure.message);
        let failure = Failure::new(failure.code, message);
        self.event_loop.tell(Command::Event(Event::Failed(failure.clone()))).await?;
        Err(failure)
    }
}

/// Validates and saves a state, then deletes old checkpoints, but not that of the step `protected`. Blocks.
fn write(
    blueprint: &Blueprint,
    store: &dyn Store,
    step: u64,
    generation: Generation,
    state_sha256: &[u8],
    [adapter, optimizer]: &[Bytes; 2],
    protected: Option<u64>,
) -> Result<String, SaveError> {
    fault::drag("save");
    validate_adapter(ADAPTER_MODEL, adapter, &blueprint.shapes).map_err(SaveError::Refused)?;
    validate_optimizer(OPTIMIZER, optimizer, &blueprint.shapes, step).map_err(SaveError::Refused)?;
    let config = &blueprint.adapter_config;
    let request = SaveRequest { step, generation, state_sha256, adapter, optimizer, config };
    let directory = checkpoint::save(store, &request).map_err(SaveError::Failed)?;
    let policy = &blueprint.run.checkpoint;
    match checkpoint::retain(store, generation.epoch, policy.keep, &directory, protected) {
        // Then there is one checkpoint too many, and the next one tries again.
        Err(failure) if failure.code == ErrorCode::StorageFailed && policy.on_failure == OnFailure::Continue => {
            tracing::warn!("old checkpoints could not be removed: {failure}");
        }
        retained => retained.map_err(SaveError::Failed)?,
    }
    Ok(directory)
}
