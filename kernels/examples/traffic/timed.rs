//! Measures the time of each kernel on a GPU, and compares it with its minimum. First it measures the rates of the device's memory and
//! matrix products, with a copy and a large product of cuBLASLt. The minimum of a kernel is the longer of its bytes at the one rate and its
//! operations at the other.
//!
//! Prints one JSON object per line: the two rates, then every kernel with the size of its operation. Products of cuBLASLt are included.

use crate::case::{Case, Size, matrix, noise};
use crate::cases;
use ballast_kernels::cuda::{CudaBackend, Storage, Timed};
use ballast_kernels::{Buffers, FrozenWeights, KernelError, LinearOps};
use cudarc::driver::{CudaContext, DriverError, sys::CUevent_flags};
use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

/// Number of measured runs of each operation, after one that loads the code.
const RUNS: usize = 2;

/// An idle device lowers its clock rates. It must be busy for this time before a measurement.
const WARM_UP: Duration = Duration::from_millis(200);

/// Rates of the device.
#[derive(Clone, Copy)]
struct Rates {
    /// Bytes per millisecond, read and written.
    memory: f64,
    /// Operations per millisecond, for matrix products in the storage type.
    products: f64,
}

impl Rates {
    /// Minimum time for these bytes and operations, in milliseconds.
    fn floor(self, bytes: usize, operations: usize) -> f64 {
        (bytes as f64 / self.memory).max(operations as f64 / self.products)
    }
}

/// The best rate of copies of `bytes` bytes within the device.
fn memory_rate(bytes: usize) -> Result<f64, DriverError> {
    let context = CudaContext::new(0)?;
    let stream = context.new_stream()?;
    let (from, mut to) = (stream.alloc_zeros::<u8>(bytes)?, stream.alloc_zeros::<u8>(bytes)?);
    let (mut best, began) = (f64::INFINITY, Instant::now());
    while began.elapsed() < WARM_UP {
        let before = stream.record_event(Some(CUevent_flags::CU_EVENT_DEFAULT))?;
        stream.memcpy_dtod(&from, &mut to)?;
        let after = stream.record_event(Some(CUevent_flags::CU_EVENT_DEFAULT))?;
        best = best.min(f64::from(before.elapsed_ms(&after)?));
    }
    Ok(2.0 * bytes as f64 / best)
}

/// Milliseconds of each kernel, in the fastest of several runs.
fn measure(
    b: &CudaBackend,
    run: impl Fn() -> Result<(), KernelError>,
) -> Result<BTreeMap<String, Kernel>, KernelError> {
    run()?;
    b.take_profile()?;
    let mut best = BTreeMap::<String, Kernel>::new();
    for _ in 0..RUNS {
        run()?;
        let mut sums = BTreeMap::<String, Kernel>::new();
        for Timed { name, size, milliseconds } in b.take_profile()? {
            let kernel = sums.entry(name).or_default();
            kernel.milliseconds += f64::from(milliseconds);
            kernel.sizes.push(size);
        }
        for (name, kernel) in sums {
            match best.get(&name) {
                Some(known) if known.milliseconds <= kernel.milliseconds => {}
                _ => drop(best.insert(name, kernel)),
            }
        }
    }
    Ok(best)
}

/// All launches of one kernel in one run.
#[derive(Default)]
struct Kernel {
    milliseconds: f64,
    sizes: Vec<[usize; 3]>,
}

/// Rate of a frozen layer's product: `[rows, side]` by `[side, side]`.
fn product_rate(b: &CudaBackend, rows: usize, side: usize) -> Result<f64, KernelError> {
    let weight = b.pack_linear(noise(side * side), side, side, None)?;
    let (x, mut y) = (matrix(b, rows, side)?, b.activations(rows, side)?);
    let (mut best, began) = (f64::INFINITY, Instant::now());
    while began.elapsed() < WARM_UP {
        b.linear(&x, &weight, None, &mut y)?;
        best = b.take_profile()?.iter().fold(best, |best, timed| best.min(f64::from(timed.milliseconds)));
    }
    Ok((2 * rows * side * side) as f64 / best)
}

/// Minimum time of a cuBLASLt product, whose name ends in the type that it writes.
fn product_floor(rates: Rates, storage: Storage, name: &str, [rows, columns, terms]: [usize; 3]) -> f64 {
    let written = if name.ends_with(Storage::F32.suffix()) { Storage::F32 } else { Storage::Bf16 };
    let bytes = (rows + columns) * terms * storage.bytes() + rows * columns * written.bytes();
    rates.floor(bytes, 2 * rows * columns * terms)
}

fn tell(case: &Case, name: &str, milliseconds: f64, floor: f64) {
    println!(
        "{{\"kernel\":\"{name}\",\"operation\":\"{}\",\"shape\":{:?},\"milliseconds\":{milliseconds:.4},\"floor\":{floor:.4},\
         \"ratio\":{:.2}}}",
        case.operation,
        case.shape,
        milliseconds / floor
    );
}

/// Measures all cases with these sizes.
pub(crate) fn run(size: Size, storage: Storage) -> Result<(), Box<dyn Error>> {
    let memory = memory_rate(size.tokens * size.intermediate * 8)?;
    let b = CudaBackend::new(0, storage)?;
    b.start_profile();
    let rates = Rates { memory, products: product_rate(&b, size.tokens, 2 * size.hidden)? };
    println!(
        "{{\"storage\":\"{}\",\"gigabytes_per_second\":{:.3},\"product_tflops\":{:.3}}}",
        storage.suffix(),
        rates.memory / 1e6,
        rates.products / 1e9
    );
    for case in cases(size, storage) {
        let mut found = measure(&b, || (case.run)(&b))?;
        for kernel in &case.kernels {
            // A small size may need fewer kernels.
            let Some(Kernel { milliseconds, .. }) = found.remove(&kernel.name) else { continue };
            let floor = rates.floor(kernel.tiled.unwrap_or(kernel.floor), kernel.operations);
            tell(&case, &kernel.name, milliseconds, floor);
        }
        for (name, Kernel { milliseconds, sizes }) in found {
            let floor = sizes.iter().map(|size| product_floor(rates, storage, &name, *size)).sum();
            tell(&case, &name, milliseconds, floor);
        }
    }
    Ok(())
}
