//! Memory use of a backend's buffers and operations, without a device.

use crate::{AttentionShape, Storage};
use std::fmt::Debug;

/// Sizes of a backend's buffers. Each backend implements this next to the code that allocates them.
///
/// All sizes are in bytes. For the scratch memory of an operation, methods return the buffers that exist at the moment of its highest
/// memory use.
pub trait Footprint: Debug + Send + Sync + 'static {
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

    /// Scratch memory of [`crate::Layers::linear`]; rank 0 means no low-rank path.
    fn linear(&self, path: &LowRank) -> Vec<usize>;

    /// Scratch memory of [`crate::Layers::linear_backward`], likewise.
    fn linear_backward(&self, path: &LowRank) -> Vec<usize>;

    /// Scratch memory of [`crate::Layers::attention`] for one sequence of `tokens` tokens. Several sequences with as many tokens never
    /// take more.
    fn attention(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize>;

    /// Scratch memory of [`crate::Layers::attention_backward`], likewise.
    fn attention_backward(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize>;

    /// Additional memory of [`crate::Layers::attention_backward`] if sequences share a prefix: the gradients of its keys and values, with
    /// `elements` elements in all. `None` if the backend does not support shared prefixes ([`crate::Backend::shares_prefixes`]).
    fn prefix_gradients(&self, _elements: usize) -> Option<usize> {
        None
    }

    /// Scratch memory of [`crate::Layers::scatter_rows`] to a matrix with `rows` rows.
    fn scatter_rows(&self, rows: usize) -> Vec<usize>;

    /// Scratch memory of [`crate::Layers::linear_cross_entropy`] with the gradient of `rows` hidden states of `hidden` elements.
    fn cross_entropy(&self, rows: usize, vocab: usize, hidden: usize) -> Vec<usize>;

    /// Scratch memory of [`crate::Layers::linear_divergence`] and of [`crate::Layers::linear_emd`], likewise; `capped` if the head has a softcap.
    fn distances(&self, rows: usize, vocab: usize, hidden: usize, capped: bool) -> Vec<usize>;
}

/// Device memory used by driver, libraries and other processes, not by the run's own buffers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OtherMemory {
    /// In use now.
    pub used: usize,
    /// Expected to be used later, by libraries of this process.
    pub expected: usize,
}

/// A frozen layer `[out, inp]` with a low-rank path, over `rows` rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LowRank {
    /// Rows of activations.
    pub rows: usize,
    /// Input columns.
    pub inp: usize,
    /// Output columns.
    pub out: usize,
    /// Rank of the path.
    pub rank: usize,
    /// Whether some of its input is dropped.
    pub drops: bool,
}
