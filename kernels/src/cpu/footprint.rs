//! Memory use of the CPU backend.

use crate::Storage;
use crate::footprint::Footprint;
use crate::free_list::rounded;

/// Approximate size of a thread's buffers for packed factors: panels for half of its second-level cache, a strip of rows, and decoded
/// weights.
const PACKED: usize = 2 << 20;

/// Buffer sizes of a [`super::CpuBackend`].
#[derive(Clone, Copy, Debug)]
pub struct CpuFootprint {
    /// Number of threads: each has scratch memory of its own.
    pub threads: usize,
    /// Type of activations.
    pub storage: Storage,
}

impl CpuFootprint {
    /// Scratch memory of all threads that have a piece of work.
    pub(super) fn each_thread(&self, pieces: usize, scratch: &[usize]) -> Vec<usize> {
        scratch.repeat(self.threads.min(pieces))
    }
}

/// The larger of two sets of buffers that never exist at the same time.
pub(super) fn larger(one: Vec<usize>, other: Vec<usize>) -> Vec<usize> {
    if one.iter().sum::<usize>() > other.iter().sum() { one } else { other }
}

pub(super) fn bytes(elements: usize) -> usize {
    elements * size_of::<f32>()
}

impl Footprint for CpuFootprint {
    fn storage(&self) -> usize {
        self.storage.bytes()
    }

    fn own_weight(&self, read_as: Storage) -> usize {
        if self.storage == Storage::Bf16 && read_as == Storage::F32 { Storage::Bf16.bytes() } else { 0 }
    }

    fn has_narrower(&self) -> bool {
        self.storage == Storage::F32
    }

    fn buffer(&self, bytes: usize) -> usize {
        rounded(bytes)
    }

    fn table(&self, bytes: usize) -> usize {
        bytes
    }

    fn workspace(&self) -> usize {
        self.threads * PACKED
    }

    fn bias(&self, out: usize) -> usize {
        bytes(out)
    }

    fn packing(&self, tokens: usize, sequences: usize) -> usize {
        (sequences + 1) * size_of::<usize>() + tokens * (size_of::<u32>() + size_of::<u64>())
    }

    fn segments(&self, _: usize, _: usize) -> usize {
        0
    }
}
