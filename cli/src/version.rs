//! The build of this binary.

/// Version and source revision. A coordinator only admits workers of the same build, and the ledger records it.
pub(crate) const BUILD: &str = env!("BALLAST_BUILD");
