//! The heuristic for algorithms. There is only one algorithm. It contains the problem for which it was chosen, which is checked when it is
//! used, because an algorithm of a GPU works only for its problem. Unused bytes are garbage, different for each choice.

use std::{
    ffi::{c_int, c_void},
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{
    abi::{Handle, Refusal, Status, status},
    descriptors::{HANDLES, LAYOUTS, Layout, OPERATIONS, Operation, PREFERENCES},
    elements::Kind,
    matmul::{Shapes, shapes},
};

/// First word of an algorithm.
const MAGIC: u64 = u64::from_le_bytes(*b"softgemm");
/// Workspace of the algorithm, if the preference allows it. Each product overwrites it with NaN, to detect programs that use it for
/// something else.
const WORKSPACE: u64 = 64 << 10;
/// Loads are no wider than this, so a higher alignment changes nothing.
const WIDEST_LOAD: u32 = 16;
/// Columns of D that are stored together where their number allows it.
const WIDEST_STORE: u64 = 8;
/// The `cublasLtMatmulAlgoConfigAttributes_t` that has two bytes; those before it have four. After it come those of clusters, which this device
/// has not.
const INNER_SHAPE: u32 = 7;

/// `cublasLtMatmulAlgo_t`.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Algorithm {
    magic: u64,
    /// Types and operation.
    problem: u64,
    pub(crate) workspace: u64,
    /// Bytes that the addresses of A, B, C, D must be multiples of.
    pub(crate) alignments: [u32; 4],
    /// What the number of D's columns must be a multiple of.
    columns: u64,
    unused: [u64; 2],
}

/// `cublasLtMatmulHeuristicResult_t`.
#[repr(C)]
pub(crate) struct HeuristicResult {
    algorithm: Algorithm,
    workspace: usize,
    state: Status,
    waves: f32,
    reserved: [c_int; 4],
}

/// What an algorithm depends on, as a number.
fn problem(operation: &Operation, kinds: [Kind; 4]) -> u64 {
    let flags = [operation.transpose_a, operation.transpose_b, operation.with_bias];
    let word = flags.iter().fold(1, |word, &flag| word << 1 | u64::from(flag));
    kinds.iter().fold(word, |word, &kind| word << 2 | kind as u64)
}

impl Algorithm {
    fn new(operation: &Operation, layouts: &[Layout; 4], workspace: u64, alignments: [u32; 4]) -> Self {
        static GARBAGE: AtomicU64 = AtomicU64::new(0xdead_beef);
        let alignments = alignments.map(|alignment| alignment.min(WIDEST_LOAD));
        let columns = 1 << layouts[3].cols.trailing_zeros().min(WIDEST_STORE.ilog2());
        let unused = [0; 2].map(|_: u64| GARBAGE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed));
        let problem = problem(operation, layouts.map(|layout| layout.kind));
        Self { magic: MAGIC, problem, workspace, alignments, columns, unused }
    }

    /// Fails if the algorithm was chosen for another problem.
    pub(crate) fn check(&self, operation: &Operation, layouts: &[Layout; 4]) -> Result<(), Refusal> {
        if self.magic != MAGIC || self.problem != problem(operation, layouts.map(|layout| layout.kind)) {
            return Err(Refusal::InvalidValue);
        }
        if layouts[3].cols.is_multiple_of(self.columns) { Ok(()) } else { Err(Refusal::NotSupported) }
    }
}

#[unsafe(no_mangle)]
#[allow(clippy::too_many_arguments, reason = "the library's own signature")]
unsafe extern "C" fn cublasLtMatmulAlgoGetHeuristic(
    handle: Handle,
    operation: Handle,
    a: Handle,
    b: Handle,
    c: Handle,
    d: Handle,
    preference: Handle,
    asked: c_int,
    results: *mut HeuristicResult,
    found: *mut c_int,
) -> Status {
    let choose = || {
        HANDLES.get(handle)?;
        let operation = OPERATIONS.get(operation)?;
        let layouts = [LAYOUTS.get(a)?, LAYOUTS.get(b)?, LAYOUTS.get(c)?, LAYOUTS.get(d)?];
        let preference = PREFERENCES.get(preference)?;
        if asked < 1 || results.is_null() || found.is_null() {
            return Err(Refusal::InvalidValue);
        }
        let Shapes { .. } = shapes(&operation, &layouts)?;
        let workspace = preference.workspace.min(WORKSPACE);
        let algorithm = Algorithm::new(&operation, &layouts, workspace, preference.alignments);
        let (workspace, waves) = (workspace as usize, 1.0);
        // SAFETY: not null, and with room for at least the one result that was asked for.
        unsafe {
            results.write(HeuristicResult { algorithm, workspace, state: 0, waves, reserved: [0; 4] });
            found.write(1);
        }
        Ok(())
    };
    status(choose())
}

#[unsafe(no_mangle)]
#[allow(clippy::too_many_arguments, reason = "the library's own signature")]
unsafe extern "C" fn cublasLtMatmulAlgoCheck(
    handle: Handle,
    operation: Handle,
    a: Handle,
    b: Handle,
    c: Handle,
    d: Handle,
    algorithm: *const Algorithm,
    answer: *mut HeuristicResult,
) -> Status {
    let check = || {
        HANDLES.get(handle)?;
        let operation = OPERATIONS.get(operation)?;
        let layouts = [LAYOUTS.get(a)?, LAYOUTS.get(b)?, LAYOUTS.get(c)?, LAYOUTS.get(d)?];
        let Shapes { .. } = shapes(&operation, &layouts)?;
        // SAFETY: null, or an algorithm of this library.
        let algorithm = *unsafe { algorithm.as_ref() }.ok_or(Refusal::InvalidValue)?;
        if answer.is_null() {
            return Err(Refusal::InvalidValue);
        }
        algorithm.check(&operation, &layouts)?;
        let workspace = algorithm.workspace as usize;
        // SAFETY: not null, and the caller's to be written.
        unsafe { answer.write(HeuristicResult { algorithm, workspace, state: 0, waves: 1.0, reserved: [0; 4] }) };
        Ok(())
    };
    status(check())
}

/// There is one algorithm: only how it stores makes a difference, which is its tile.
#[unsafe(no_mangle)]
unsafe extern "C" fn cublasLtMatmulAlgoConfigGetAttribute(
    algorithm: *const Algorithm,
    attribute: u32,
    value: *mut c_void,
    bytes: usize,
    written: *mut usize,
) -> Status {
    const TILE: u32 = 1;
    let wanted = if attribute == INNER_SHAPE { 2 } else { 4 };
    // SAFETY: null, or an algorithm of this library.
    let Some(algorithm) = (unsafe { algorithm.as_ref() }) else { return Refusal::InvalidValue as Status };
    if attribute > INNER_SHAPE {
        return Refusal::NotSupported as Status;
    }
    if value.is_null() || bytes != wanted {
        return Refusal::InvalidValue as Status;
    }
    let number = if attribute == TILE { algorithm.columns as u32 } else { 0 };
    // SAFETY: not null, and as large as the caller says, which is what is written.
    unsafe { value.copy_from_nonoverlapping(std::ptr::from_ref(&number).cast(), wanted) };
    if !written.is_null() {
        // SAFETY: not null, and the caller's to be written.
        unsafe { written.write(wanted) };
    }
    0
}
