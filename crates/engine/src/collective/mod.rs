//! Sums and maxima over all ranks.
//!
//! Exact sums are sums of integers, so the result is the same for any number of ranks and any order (`docs/design/exactness.md`). [`SingleRank`]
//! is for one process; [`TcpRing`] connects processes over TCP, through host memory; NCCL connects CUDA devices. The trainer uses all of
//! them as a [`DeviceCollective`].

mod abort;
mod device;
mod element;
mod error;
mod frame;
mod handshake;
mod nccl;
mod ring;
mod schedule;
mod socket;
mod writer;

pub use abort::AbortHandle;
pub use device::{DeviceCollective, Operand, Reductions};
pub use error::{CollectiveError, Peer};
pub use frame::FrameError;
pub(crate) use nccl::NcclDevice;
pub use nccl::NcclSetup;
pub use ring::{RingConfig, RingSetup, TcpRing};

/// Reductions of host memory over the ranks of one generation. They block: to be called from the compute thread.
///
/// All ranks make the same calls in the same order, with vectors of equal length. After an error the collective cannot be used again and the
/// content of `values` is unspecified; the next generation creates a new one.
pub trait Collective: Send {
    /// This process's position in the generation, from 0.
    fn rank(&self) -> usize;

    /// Ranks in the generation.
    fn world_size(&self) -> usize;

    /// Replaces `values` on every rank by the elementwise wrapping sum over all ranks.
    ///
    /// # Errors
    /// When a peer is lost, too slow or violates the protocol, and when the collective was aborted.
    fn all_reduce_sum(&mut self, values: &mut [i64]) -> Result<(), CollectiveError>;

    /// Replaces `values` on every rank by the elementwise maximum over all ranks.
    ///
    /// # Errors
    /// As [`Collective::all_reduce_sum`].
    fn all_reduce_max(&mut self, values: &mut [i64]) -> Result<(), CollectiveError>;

    /// Replaces `values` on every rank by the elementwise sum over all ranks. All ranks get the same bits, but the order of additions depends
    /// on the number of ranks.
    ///
    /// # Errors
    /// As [`Collective::all_reduce_sum`].
    fn all_reduce_sum_reals(&mut self, values: &mut [f32]) -> Result<(), CollectiveError>;

    /// Checks whether the collective was aborted. Cheap: called for every layer.
    ///
    /// # Errors
    /// [`CollectiveError::Aborted`] when the collective was aborted.
    fn check_aborted(&self) -> Result<(), CollectiveError> {
        Ok(())
    }
}

impl<C: Collective + ?Sized> Collective for Box<C> {
    fn rank(&self) -> usize {
        (**self).rank()
    }

    fn world_size(&self) -> usize {
        (**self).world_size()
    }

    fn all_reduce_sum(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        (**self).all_reduce_sum(values)
    }

    fn all_reduce_max(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        (**self).all_reduce_max(values)
    }

    fn all_reduce_sum_reals(&mut self, values: &mut [f32]) -> Result<(), CollectiveError> {
        (**self).all_reduce_sum_reals(values)
    }

    fn check_aborted(&self) -> Result<(), CollectiveError> {
        (**self).check_aborted()
    }
}

/// The collective of a single rank: every reduction is the identity.
#[derive(Clone, Copy, Debug, Default)]
pub struct SingleRank;

impl Collective for SingleRank {
    fn rank(&self) -> usize {
        0
    }

    fn world_size(&self) -> usize {
        1
    }

    fn all_reduce_sum(&mut self, _values: &mut [i64]) -> Result<(), CollectiveError> {
        Ok(())
    }

    fn all_reduce_max(&mut self, _values: &mut [i64]) -> Result<(), CollectiveError> {
        Ok(())
    }

    fn all_reduce_sum_reals(&mut self, _values: &mut [f32]) -> Result<(), CollectiveError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
