//! The allocator of the `ballast` binary. It is a crate of its own because every allocation runs its code, and
//! `--release` does not optimize the binary's crate.

/// Preparing data makes many small allocations and keeps some of them. With the C library's allocator this becomes
/// slower with the number of rows.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
