//! `libcublasLt.so` of the software device: the part of cuBLASLt that plain products need, on the CPU.
//!
//! `D = alpha op(A) op(B) + beta C [+ bias]`, column-major, in batches, of f32, bf16 and f16, always computed in f32. Each element of
//! `op(A) op(B)` is summed in chunks of 512 along k, in order, each a chain of fused multiply-adds, for any tiles and threads. So results
//! have the same bits on every machine, but not those of a GPU, whose order depends on the algorithm.
//!
//! A product is queued on its stream and computed when the stream reaches it. Operands outside of device memory then raise a fault, as on a
//! GPU. Unsupported requests return `CUBLAS_STATUS_NOT_SUPPORTED`; no attribute is ignored. TF32 is unsupported on purpose: f32 products of
//! this project must be f32.

#![allow(non_snake_case, reason = "exported names are those of cuBLASLt")]

mod abi;
mod descriptors;
mod elements;
mod heuristic;
mod matmul;
mod micro_kernel;
mod product;

#[path = "../../shared/driver.rs"]
mod driver;
