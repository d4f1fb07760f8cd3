//! Memory use of a backend's buffers and operations, without a device.

use crate::{
    AttentionBackwardScratch, AttentionScratch, DistanceScratch, HeadScratch, LinearScratch, RowScratch, Storage,
};
use std::fmt::Debug;

/// Sizes of a backend's buffers. The scratch memory of operations is in the traits that it combines, which each backend implements next to
/// the code that allocates it.
///
/// All sizes are in bytes. For the scratch memory of an operation, methods return the buffers that exist at the moment of its highest
/// memory use.
pub trait Footprint:
    LinearScratch
    + AttentionScratch
    + AttentionBackwardScratch
    + RowScratch
    + HeadScratch
    + DistanceScratch
    + Debug
    + Send
    + Sync
    + 'static
{
    /// Bytes per element of activations.
    fn storage(&self) -> usize;

    /// Bytes per element of a frozen weight of this type; 0 if the backend reads it in place.
    fn own_weight(&self, read_as: Storage) -> usize;

    /// Whether the backend also supports a narrower storage type.
    fn has_narrower(&self) -> bool;

    /// Memory of a matrix of activations or a vector of f32 with `bytes` bytes.
    fn buffer(&self, bytes: usize) -> usize;

    /// Memory of a frozen weight or a vector of integers with `bytes` bytes.
    fn table(&self, bytes: usize) -> usize;

    /// The backend's own buffers.
    fn workspace(&self) -> usize;

    /// Approximate memory that driver and libraries use; with `peers`, also for collectives with other devices.
    fn other_memory(&self, _peers: bool) -> OtherMemory {
        OtherMemory::default()
    }

    /// Bias of a frozen layer, of `out` elements.
    fn bias(&self, out: usize) -> usize;

    /// Row bounds, positions and samples of packed sequences.
    fn packing(&self, tokens: usize, sequences: usize) -> usize;

    /// Tables that exact sums keep for the segments of a vector of `elements` elements.
    fn segments(&self, elements: usize, segments: usize) -> usize;
}

/// Device memory used by driver, libraries and other processes, not by the run's own buffers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OtherMemory {
    /// In use now.
    pub used: usize,
    /// Expected to be used later, by libraries of this process.
    pub expected: usize,
}
