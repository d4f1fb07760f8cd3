//! The CUDA backend: bf16 or f32 storage, f32 arithmetic, one stream.
//!
//! There is one module per subject of the contract, for the kernels in `kernels/cuda/<subject>.cu`: it checks operands and chooses the
//! launch's shape. Matrix products use cuBLASLt ([`blas`]). All work is on one stream, in the order of the calls; the host waits only
//! when it reads.
//!
//! [`nccl`] connects the backends of several processes. Its collectives have their own stream.
//!
//! The driver and cuBLASLt are not linked, but loaded with the first backend. If one is missing, the error says how to get it
//! ([`libraries`]).

mod algorithms;
mod arguments;
mod attention;
#[allow(unsafe_code)] // Calls into cuBLASLt.
mod blas;
mod buffers;
#[allow(unsafe_code)] // Calls into the driver.
mod device;
mod distances;
mod fixed;
mod footprint;
mod gated;
mod head;
#[allow(unsafe_code)] // Calls into cuBLASLt.
mod heuristic;
#[allow(unsafe_code)] // Opens libraries.
mod libraries;
mod linear;
mod lora;
mod memory;
#[allow(unsafe_code)] // Calls into the driver.
mod modules;
pub mod nccl;
mod norm;
mod optimizer;
#[allow(unsafe_code)] // Asks libraries.
mod probe;
mod profile;
mod rotary;
mod rows;
mod team;
#[allow(unsafe_code)] // Calls into the driver.
mod transfer;
mod weights;

pub use crate::Storage;
pub use crate::arena::MemoryUse;
pub use buffers::{Cache, HalfVector, IndexVector, IntegerVector, Matrix, Packing, Vector};
pub use footprint::CudaFootprint;
pub use libraries::Library;
pub use modules::kernels_for;
pub use probe::{DeviceProbe, Probe, probe};
pub use profile::Timed;
pub use weights::{FrozenLinear, RotaryTable, Table};

use crate::check;
use crate::contract::{Backend, Result};
use arguments::{Arg, Grid};
use memory::Buffer;
use std::sync::Arc;

/// A CUDA device as a backend.
#[derive(Debug)]
pub struct CudaBackend {
    storage: Storage,
    memory: Arc<memory::Memory>,
    blas: blas::Blas,
    tables: fixed::Tables,
}

impl CudaBackend {
    /// A backend on device number `ordinal`, storing activations and frozen weights as `storage`.
    ///
    /// # Errors
    /// [`crate::KernelError::Unusable`] when a library is missing or there is no such device,
    /// [`crate::KernelError::Device`] when it fails.
    pub fn new(ordinal: usize, storage: Storage) -> Result<Self> {
        let device = Arc::new(device::Device::open(ordinal)?);
        let memory = Arc::new(memory::Memory::new(device));
        let blas = blas::Blas::new(&memory)?;
        Ok(Self { storage, blas, tables: fixed::Tables::default(), memory })
    }

    /// The storage type of activations.
    #[must_use]
    pub fn storage(&self) -> Storage {
        self.storage
    }

    /// Sizes of its buffers.
    #[must_use]
    pub fn footprint(&self) -> CudaFootprint {
        CudaFootprint { storage: self.storage }
    }

    /// Total bytes of the device, and bytes used by others than this backend's buffers: by the driver's context, kernels, libraries and
    /// other processes. Loads all kernels first.
    ///
    /// # Errors
    /// [`crate::KernelError::Device`] when the driver fails.
    pub fn used_by_others(&self) -> Result<(usize, usize)> {
        self.device().load_kernels()?;
        let (free, all) = self.device_memory()?;
        Ok((all, all.saturating_sub(free + self.memory().allocated)))
    }

    /// Free and total bytes of the device. Memory of other processes is not free.
    ///
    /// # Errors
    /// [`crate::KernelError::Device`] when the driver fails.
    pub fn device_memory(&self) -> Result<(usize, usize)> {
        self.device().memory()
    }

    /// Allocates a slab of `bytes` bytes, from which later buffers are allocated.
    ///
    /// To be called after all permanent buffers (weights, adapter, moments) exist, with the size that the largest micro-batch needs.
    /// Without a reservation, each buffer is a separate allocation, which is slow but lets a memory checker detect every access outside of
    /// a buffer. A second call does nothing if enough is reserved.
    ///
    /// # Errors
    /// [`crate::KernelError::OutOfMemory`] when the device has too little memory.
    pub fn reserve(&self, bytes: usize) -> Result<()> {
        self.memory.reserve(bytes)
    }

    /// Bytes in buffers, scratch and frozen weights.
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        self.memory.usage()
    }

    /// Resets [`MemoryUse::peak`] to the memory in use now.
    pub fn reset_peak_memory(&self) {
        self.memory.reset_peak();
    }

    fn device(&self) -> &device::Device {
        self.memory.device()
    }

    /// Enqueues kernel `kernel` of `kernels/cuda/<file>.cu`; a `typed` one exists per storage type. The arguments are
    /// the kernel's parameters, in order, and what they point at must be as large as the kernel takes it to be.
    fn launch(&self, file: &'static str, kernel: &str, typed: bool, grid: Grid, args: &[Arg]) -> Result<()> {
        if typed {
            self.device().launch(file, &format!("{kernel}_{}", self.storage.suffix()), grid, args)
        } else {
            self.device().launch(file, kernel, grid, args)
        }
    }

    /// Device memory with unspecified content. It can be reused when dropped, even while enqueued work still uses it, because the work of
    /// the next owner is later on the same stream.
    fn scratch(&self, bytes: usize, what: &'static str) -> Result<Buffer> {
        self.memory.take(bytes, what)
    }

    /// Device memory of zeros.
    fn zeros(&self, bytes: usize, what: &'static str) -> Result<Buffer> {
        let buffer = self.scratch(bytes, what)?;
        self.device().zero(buffer.ptr(), bytes)?;
        Ok(buffer)
    }
}

impl Backend for CudaBackend {
    fn name(&self) -> &'static str {
        "cuda"
    }

    fn arithmetic(&self) -> Result<String> {
        Ok(format!(
            "cuda {}; {}; {}, algorithms {:016x}",
            self.storage.suffix(),
            self.device().description(),
            self.blas.description(),
            algorithms::hash(self)?
        ))
    }

    fn synchronize(&self) -> Result<()> {
        self.device().synchronize()
    }
}
