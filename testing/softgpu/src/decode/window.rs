//! Generic addresses of shared and local memory: beyond all addresses of a host process.

pub(crate) const SHARED_WINDOW: u64 = 0xFFF1_0000_0000_0000;
pub(crate) const LOCAL_WINDOW: u64 = 0xFFF2_0000_0000_0000;
/// Size of each window.
pub(crate) const WINDOW_BYTES: u64 = 1 << 32;
