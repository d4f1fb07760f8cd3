//! Saves the result of each task under the hash of task and model, so that it is computed once.

use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{InferenceResult, InferenceTask};
use ballast_storage::checkpoint::{LocalStore, Store, StoreError};
use prost::Message;
use sha2::{Digest, Sha256};
use std::path::Path;

/// The directory `tasks`, with a file for each result: its SHA-256, and then its message.
#[derive(Debug)]
pub struct SavedResults {
    store: LocalStore,
    base: String,
    adapter: String,
}

impl SavedResults {
    /// Opens the results in a directory. `base` identifies the base model and how it is computed, `adapter` the adapter.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub fn open(directory: &Path, base: String, adapter: String) -> Result<Self, Failure> {
        Ok(Self { store: LocalStore::open(directory)?, base, adapter })
    }

    /// The result of a task, if it is saved.
    ///
    /// # Errors
    /// `StorageFailed`; `ReportUnreadable` when its file is damaged.
    pub fn get(&self, task: &InferenceTask) -> Result<Option<InferenceResult>, Failure> {
        let name = self.name(task);
        let bytes = match self.store.get(&name) {
            Err(StoreError::NotFound(_)) => return Ok(None),
            read => read?,
        };
        let intact = bytes.split_first_chunk::<32>().filter(|(hash, message)| hash[..] == Sha256::digest(message)[..]);
        intact.and_then(|(_, message)| InferenceResult::decode(message).ok()).map(Some).ok_or_else(|| {
            let message = format!("{}/{name} is damaged: delete it, and it is computed again", self.store.place());
            Failure::new(ErrorCode::ReportUnreadable, message)
        })
    }

    /// Saves a result durably.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub fn put(&self, task: &InferenceTask, result: &InferenceResult) -> Result<(), Failure> {
        let message = result.encode_to_vec();
        Ok(self.store.put(&self.name(task), &[&Sha256::digest(&message)[..], &message].concat())?)
    }

    fn name(&self, task: &InferenceTask) -> String {
        let model = format!("{}\n{}\n", self.base, if task.tuned { &self.adapter } else { "" });
        let hash = Sha256::new().chain_update(model).chain_update(task.encode_to_vec()).finalize();
        format!("tasks/{}", hex::encode(hash))
    }
}
