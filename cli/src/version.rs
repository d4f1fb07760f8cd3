//! The build of this binary.

/// Version and source revision. A coordinator only admits workers of the same build, and the ledger records it.
pub(crate) const BUILD: &str = env!("BALLAST_BUILD");

/// Number of workers for which a coordinator without optimization takes a third of a core, at one step a second.
const MANY_WORKERS: u32 = 256;

/// A warning if this build may be too slow to coordinate so many workers.
pub(crate) fn too_slow_for(workers: u32) -> Option<String> {
    (env!("BALLAST_OPT_LEVEL") == "0" && workers > MANY_WORKERS).then(|| {
        format!(
            "warning: the coordinator of this build is not optimized, and may delay {workers} workers: use the wheel or \
             the image, or build with `--profile bundle`"
        )
    })
}
