//! The CPU backend. Frozen weights and activations are stored as f32 or bf16; sums are f32.
//!
//! There is one module per subject of the contract. Matrix products are in [`product`]; all other operations are fused loops, compiled for
//! several instruction sets ([`simd`]). Threads share the work in a few large pieces. Every sum has a fixed order, so the bits do not
//! depend on the number of threads.

mod attention;
mod attention_backward;
mod attention_cached;
mod attention_keys;
mod buffers;
mod distances;
mod dropout;
mod exp;
mod fixed;
mod footprint;
mod gated;
mod head;
mod linear;
mod logit_rows;
mod memory;
mod norm;
mod optimizer;
mod product;
mod rotary;
mod rows;
mod simd;
mod softcap;
#[cfg(test)]
mod tests;
mod thread_pool;
mod threads;
mod view;
mod weights;

pub use crate::arena::MemoryUse;
pub use attention_cached::Cache;
pub use buffers::{HalfVector, IndexVector, IntegerVector, Matrix, PackingTable, Vector};
pub use exp::sigmoid;
pub use footprint::CpuFootprint;
pub use weights::{FrozenLinear, RotaryTable, Table};

use crate::contract::{Backend, Result};
use crate::{Storage, check};
pub use product::Isa;
use product::{Output, Parallelism, Store, Term};
use std::sync::Arc;

/// The CPU as a device: its threads and its memory.
#[derive(Debug)]
pub struct CpuBackend {
    storage: Storage,
    threads: threads::Threads,
    isa: Isa,
    memory: Arc<memory::Memory>,
    /// Whether frozen layers are stored a second time, packed for products with few rows.
    packs_weights: bool,
}

impl CpuBackend {
    /// A backend with `threads` threads that stores and computes f32; 0 for all cores that the process may use.
    ///
    /// The calling thread is one of them. When several threads call the backend at the same time, one of them uses the pool and the others
    /// compute alone.
    ///
    /// # Errors
    /// [`crate::KernelError::Device`] when the threads cannot be started.
    pub fn new(threads: usize) -> Result<Self> {
        Self::with(threads, Storage::F32, Isa::best(Storage::F32))
    }

    /// The same, with frozen weights and activations stored as `storage`, and products computed with `isa`. All sums are f32.
    ///
    /// # Errors
    /// As [`CpuBackend::new`], and when the processor does not support `isa`, or `isa` does not support `storage`.
    pub fn with(threads: usize, storage: Storage, isa: Isa) -> Result<Self> {
        if !isa.is_there() {
            return Err(crate::KernelError::Device(format!("this processor has no {}", isa.name())));
        }
        if !isa.fits(storage) {
            return Err(crate::KernelError::Device(format!(
                "{} is not for what is stored as {}",
                isa.name(),
                storage.suffix()
            )));
        }
        Ok(Self {
            storage,
            threads: threads::Threads::new(threads)?,
            isa,
            memory: Arc::default(),
            packs_weights: false,
        })
    }

    /// Stores every frozen layer a second time in f32, packed for products with few rows. Generating several answers at once is then faster,
    /// with the same bits.
    #[must_use]
    pub fn with_packed_weights(self) -> Self {
        Self { packs_weights: self.storage == Storage::F32, ..self }
    }

    /// Sizes of its buffers.
    #[must_use]
    pub fn footprint(&self) -> CpuFootprint {
        CpuFootprint { threads: self.threads.count(), storage: self.storage }
    }

    /// Threads of this backend.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.threads.count()
    }

    /// Allocates a slab of `bytes` bytes, from which later buffers are allocated.
    ///
    /// To be called after all permanent buffers (adapter, moments) exist, with the size that the largest micro-batch needs. Without a
    /// reservation, each buffer is a separate allocation. A second call does nothing if enough is reserved.
    ///
    /// # Errors
    /// [`crate::KernelError::OutOfMemory`] when the system has not enough memory.
    pub fn reserve(&self, bytes: usize) -> Result<()> {
        self.memory.arena().reserve(bytes)
    }

    /// Bytes in buffers and scratch; frozen weights are not counted.
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        self.memory.arena().usage()
    }

    /// Floating-point operations per second of one thread without any loads. Measured, which takes some milliseconds.
    #[must_use]
    pub fn register_peak(&self) -> f64 {
        product::register_peak(self.isa)
    }

    /// Resets [`MemoryUse::peak`] to the memory in use now.
    pub fn reset_peak_memory(&self) {
        self.memory.arena().reset_peak();
    }

    /// A sum of products, by all threads.
    fn products<'a>(&self, c: impl Into<Output<'a>>, store: Store<'_>, terms: &[Term<'_>]) {
        product::sum_of_products(self.isa, Parallelism::AllThreads(&self.threads), c, store, terms);
    }

    /// A product, computed by the threads that `parallelism` names.
    fn product<'a>(&self, parallelism: Parallelism<'_>, c: impl Into<Output<'a>>, store: Store<'_>, term: Term<'_>) {
        product::sum_of_products(self.isa, parallelism, c, store, &[term]);
    }
}

impl Backend for CpuBackend {
    fn name(&self) -> &'static str {
        "cpu"
    }

    fn arithmetic(&self) -> Result<String> {
        Ok(format!("cpu {}; {}", self.storage.suffix(), self.isa.arithmetic()))
    }

    fn shares_prefixes(&self) -> bool {
        true
    }

    /// Does nothing: calls take effect before they return.
    fn synchronize(&self) -> Result<()> {
        Ok(())
    }
}
