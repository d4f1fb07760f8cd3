//! LoRA adapters in PEFT's format: their names and configuration, reading them, and arithmetic on them.
#![forbid(unsafe_code)]

mod config;
mod delta;
mod fitted;
mod low_rank;
mod merged_model;
mod merged_tensor;
mod names;
mod out_directory;
mod read;
mod safe_lora;
mod settings;

pub use config::{ADAPTER_CONFIG, ADAPTER_MODEL, AdapterConfig};
pub use delta::Delta;
pub use fitted::Fitted;
pub use low_rank::LowRank;
pub use merged_model::{Merged, SHARD_BYTES, write_merged};
pub use names::{peft_targets, place, select, selects, tensors};
pub use out_directory::OutDirectory;
pub use read::{Saved, read};
pub use safe_lora::{Judged, Replace, project};
pub use safetensors::Dtype;
