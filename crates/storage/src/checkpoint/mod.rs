//! The durable state of a run: the store, checkpoints with manifests, PEFT files, and the run's identity.
//!
//! ```text
//! run.json                    the run's identity
//! epochs/00000001             the coordinator's term: one for every start of a coordinator, created once
//! checkpoints/step-00000120.g3/{adapter_model.safetensors, adapter_config.json,
//!                               training/optimizer.safetensors, state.json, manifest.json}
//! latest                      names the newest complete checkpoint, for users
//! adapter/                    the final PEFT directory
//! ```
//!
//! A checkpoint exists once its manifest exists: the manifest is written last, created only once, and has size and
//! SHA-256 of every other file. Directory names are unique because generation numbers are never reused.

mod adapter;
pub mod conformance;
mod directories;
#[cfg(any(test, feature = "simulation"))]
pub mod fixtures;
#[cfg(test)]
mod full_disk;
mod identity;
mod load;
mod local;
mod manifest;
mod memory;
mod numerics;
mod open;
#[cfg(feature = "remote-stores")]
mod remote;
mod save;
mod store;
mod tensors;
mod term;

pub use adapter::{AVERAGED_ADAPTER, FinalAdapter, publish_adapter, publish_average};
pub use ballast_adapter::{ADAPTER_CONFIG, ADAPTER_MODEL, AdapterConfig};
pub use directories::{complete, newest_directory, newest_step};
pub use identity::{Identity, RUN_FILE, RunRecord, admit};
#[cfg(any(test, feature = "simulation"))]
pub(crate) use load::published;
pub use load::{Checkpoint, load, newest};
pub use local::LocalStore;
pub use manifest::{FileEntry, MANIFEST, Manifest, Unverified, sha256_hex};
pub use memory::MemoryStore;
pub use numerics::Numerics;
pub use open::open_store;
#[cfg(feature = "remote-stores")]
pub use remote::RemoteStore;
pub use save::{OPTIMIZER, STATE, SaveRequest, StateRecord, retain, save};
pub use store::{Store, StoreError, locate};
pub use tensors::{AdapterShapes, validate_adapter, validate_optimizer};
pub use term::{check_ledger_matches, check_store_is_current, fence, take_term};
