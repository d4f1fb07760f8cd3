//! Tensors as files store them: in f32, f16, bf16, or a block format of GGUF.
//!
//! These are the loops over every weight of a base model. They are a crate of their own so that a build can optimize
//! them without the code that reads configurations and headers.
#![forbid(unsafe_code)]

mod encoding;
mod gguf_type;
mod tensor;

pub use encoding::Encoding;
pub use gguf_type::GgufType;
pub use tensor::{Elements, Tensor, interleaved_row};
