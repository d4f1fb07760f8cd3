//! Memory use of the CUDA backend.

use super::{Storage, blas, fixed};
use crate::footprint::{Footprint, OtherMemory};
use crate::free_list::rounded;

/// The driver's context with all kernels, and cuBLASLt's handle.
const CONTEXT: usize = 512 << 20;
/// Code that cuBLASLt loads with the first products, and unused rest of pages of 2 MiB, in which the driver allocates memory.
const FIRST_STEP: usize = 64 << 20;
/// Channels of NCCL: 544 MB were seen for two A100, 688 MB for more (github.com/NVIDIA/nccl/issues/964).
const CHANNELS: usize = 768 << 20;

/// Sizes of a [`super::CudaBackend`] of this storage type.
///
/// The memory of driver and libraries is measured when the device is open ([`super::CudaBackend::taken_beside`]). Until then, and for what
/// they allocate later, this is an assumption.
#[derive(Clone, Copy, Debug)]
pub struct CudaFootprint {
    /// Type of activations and frozen weights.
    pub storage: Storage,
}

impl Footprint for CudaFootprint {
    fn storage(&self) -> usize {
        self.storage.bytes()
    }

    fn own_weight(&self, _: Storage) -> usize {
        self.storage.bytes()
    }

    fn has_narrower(&self) -> bool {
        self.storage == Storage::F32
    }

    fn buffer(&self, bytes: usize) -> usize {
        rounded(bytes)
    }

    fn table(&self, bytes: usize) -> usize {
        rounded(bytes)
    }

    fn workspace(&self) -> usize {
        blas::WORKSPACE
    }

    fn other_memory(&self, peers: bool) -> OtherMemory {
        OtherMemory { used: CONTEXT, expected: FIRST_STEP + if peers { CHANNELS } else { 0 } }
    }

    fn bias(&self, out: usize) -> usize {
        rounded(out * size_of::<f32>()) + rounded(out * self.storage.bytes())
    }

    fn packing(&self, tokens: usize, sequences: usize) -> usize {
        [sequences + 1, tokens, tokens, sequences].map(|len| rounded(len * size_of::<u32>())).iter().sum()
    }

    fn segments(&self, elements: usize, segments: usize) -> usize {
        fixed::tables_bytes(elements, segments)
    }
}
