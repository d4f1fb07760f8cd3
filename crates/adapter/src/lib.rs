//! LoRA adapters in PEFT's format: their names and configuration, reading and writing them, arithmetic on them, and merging
//! them into their base model.
#![forbid(unsafe_code)]

mod config;
mod delta;
mod fitted;
mod gguf;
mod low_rank;
mod merged_model;
mod merged_tensor;
mod model_files;
mod names;
mod out_directory;
mod read;
mod safe_lora;
mod settings;
mod transformers_model;
mod write;

pub use config::{ADAPTER_CONFIG, ADAPTER_MODEL, AdapterConfig};
pub use delta::Delta;
pub use fitted::Fitted;
pub use gguf::{write_gguf_adapter, write_gguf_model};
pub use low_rank::LowRank;
pub use merged_model::Merged;
pub use names::{peft_targets, place, select, selects, tensors};
pub use out_directory::OutDirectory;
pub use read::{Saved, read};
pub use safe_lora::{Projection, Replace, project};
pub use safetensors::Dtype;
pub use transformers_model::{type_name, write_model};
pub use write::write;

/// Is called after each tensor or layer, with the number of all.
pub type Progress<'a> = &'a dyn Fn(usize);
