//! The operations that every backend provides: a file for each subject, with its trait, its types and its checks of operands.

mod attention;
mod buffers;
mod decoding;
mod distances;
mod fixed;
mod frozen_weights;
mod gated;
mod head;
mod linear;
mod norm;
mod optimizer;
mod rotary;
mod rows;

pub use attention::*;
pub use buffers::*;
pub use decoding::*;
pub use distances::*;
pub use fixed::*;
pub use frozen_weights::*;
pub use gated::*;
pub use head::*;
pub use linear::*;
pub use norm::*;
pub use optimizer::*;
pub use rotary::*;
pub use rows::*;

use crate::KernelError;

/// Result of a backend operation.
pub(crate) type Result<T> = std::result::Result<T, KernelError>;

/// A device with all operations that LoRA training of a decoder needs. Its methods are in the traits that it combines, one for each
/// subject.
///
/// # Buffers
/// A buffer can be used only with the backend that created it. Dropping it frees its memory. Matrices are row-major. `T` is the number of
/// tokens of a micro-batch, `H` the hidden size, `N` a number of loss positions. Outputs (`&mut`) are overwritten, unless the operation
/// says that it adds. Operands never alias.
///
/// # Order
/// Calls take effect in order, as on one stream. `read_*` and [`Backend::synchronize`] wait for them.
///
/// # Errors
/// Every operation returns [`KernelError::Shape`] when the shapes of its operands do not match, with the operation and the shapes;
/// [`KernelError::OutOfMemory`] when the device has too little memory; and [`KernelError::Device`] when the device fails.
pub trait Backend:
    RowOps
    + NormOps
    + LinearOps
    + RotaryOps
    + AttentionOps
    + AttentionBackwardOps
    + Decoding
    + GatedOps
    + HeadOps
    + DistanceOps
    + FixedPointOps
    + OptimizerOps
{
    /// "cpu" or "cuda".
    fn name(&self) -> &'static str;

    /// Describes everything that can change the bits of results: instruction set, libraries, block sizes. Backends with equal descriptions
    /// give equal bits. Part of the numerics fingerprint; to be called after all weights are loaded.
    ///
    /// # Errors
    /// [`KernelError::Device`] when the device or one of its libraries fails.
    fn arithmetic(&self) -> Result<String>;

    /// Whether the sequences of a [`PackedLayout`](crate::PackedLayout) may share a prefix. Every sequence then attends to it, and its
    /// gradient is the sum over the sequences, in their order. Other backends refuse such a layout in [`Buffers::upload_packing`].
    fn shares_prefixes(&self) -> bool {
        false
    }

    /// Waits until all earlier calls have taken effect.
    fn synchronize(&self) -> Result<()>;
}

/// The target of a gradient, with what happens to its content.
#[derive(Debug)]
pub enum Target<'a, T> {
    /// Overwrites the content.
    Overwrite(&'a mut T),
    /// Adds to the content.
    Add(&'a mut T),
}
