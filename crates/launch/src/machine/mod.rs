//! What this machine has: memory, and room for open files.

pub(crate) mod descriptors;
mod memory;

pub use memory::available_memory;
