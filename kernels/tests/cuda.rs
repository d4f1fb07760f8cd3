//! Tests the CUDA backend: the conformance suite, and properties of its own.
//!
//! These tests need a CUDA device: a real one, or the software device of `softgpu` on `LD_LIBRARY_PATH`
//! (`make test-cuda`). What passes on the latter is *emulated*.
#![cfg(all(feature = "cuda", feature = "reference"))]
#![allow(clippy::unwrap_used)]

use ballast_kernels::conformance::{Precision, Source};
use ballast_kernels::cuda::{CudaBackend, Storage, probe};
use ballast_kernels::{
    Backend, Buffers, DistanceOps, Divergence, Emd, FrozenWeights, Head, HeadOps, KernelError, LinearOps, RowOps,
};

fn backend(storage: Storage) -> CudaBackend {
    CudaBackend::new(0, storage).unwrap()
}

/// A backend whose memory is full of NaN. Its results must have the same bits as with new memory for each buffer.
fn used(storage: Storage) -> CudaBackend {
    const MEMORY: usize = 8 << 20;
    let backend = backend(storage);
    backend.reserve(MEMORY).unwrap();
    let reserved = backend.memory().allocated;
    drop(backend.upload_reals(&vec![f32::NAN; MEMORY / size_of::<f32>()]).unwrap());
    assert_eq!(backend.memory().allocated, reserved);
    backend
}

ballast_kernels::conformance_suite!(f32, backend(Storage::F32), Precision::F32, used(Storage::F32));
ballast_kernels::conformance_suite!(bf16, backend(Storage::Bf16), Precision::Bf16, used(Storage::Bf16));

/// The same with small shapes, which take seconds. `make mutants` runs these first.
mod short {
    use super::*;
    use ballast_kernels::conformance::check_short_family;

    macro_rules! suite {
        ($module:ident, $storage:expr, $precision:expr; $($family:ident)*) => {
            mod $module {
                use super::*;
                $(
                    #[test]
                    #[ignore = "part of the suite above"]
                    fn $family() {
                        check_short_family(&backend($storage), stringify!($family), $precision);
                    }
                )*
            }
        };
    }

    suite!(f32, Storage::F32, Precision::F32; rows norm linear rotary attention decoding gated head distances optimizer);
    suite!(bf16, Storage::Bf16, Precision::Bf16; rows norm linear rotary attention decoding gated head distances optimizer);
}

/// The description contains the settings of cuBLASLt's algorithms, but not their unused bytes.
#[test]
fn arithmetic_is_a_function_of_device_storage_and_layers() {
    for storage in [Storage::F32, Storage::Bf16] {
        let arithmetic = |b: CudaBackend, outs: &[usize]| {
            let layers = outs.iter().map(|&out| b.pack_linear(vec![0.5; out * 48], out, 48, None).unwrap());
            let _layers: Vec<_> = layers.collect();
            b.arithmetic().unwrap()
        };
        assert_eq!(arithmetic(backend(storage), &[40, 96]), arithmetic(used(storage), &[40, 96]));
        assert_ne!(arithmetic(backend(storage), &[40, 96]), arithmetic(backend(storage), &[40]));
    }
}

/// Algorithms are chosen for powers of two, and cuBLASLt may refuse them for sizes between those.
#[test]
fn products_may_have_any_number_of_rows() {
    let (b, inp, out) = (backend(Storage::F32), 96, 80);
    let weights = Source::new(5).floats(out * inp, 1.0);
    let weight = b.pack_linear(weights.clone(), out, inp, None).unwrap();
    for rows in [64, 40, 37, 38, 37, 63, 1] {
        let x = Source::new(rows as u32).floats(rows * inp, 1.0);
        let mut y = b.activations(rows, out).unwrap();
        b.linear(&b.upload_activations(&x, rows, inp).unwrap(), &weight, None, &mut y).unwrap();
        let got = b.read_activations(&y).unwrap();
        for (row, x) in x.chunks_exact(inp).enumerate() {
            for (col, w) in weights.chunks_exact(inp).enumerate() {
                let want: f64 = x.iter().zip(w).map(|(&x, &w)| f64::from(x) * f64::from(w)).sum();
                let distance = (f64::from(got[row * out + col]) - want).abs();
                assert!(distance < 1e-4, "{rows} rows: off by {distance} at ({row}, {col})");
            }
        }
    }
}

#[test]
fn a_profile_has_each_kernel_and_product_once() {
    let (b, rows, inp, out) = (backend(Storage::F32), 5, 16, 24);
    let weight = b.pack_linear(vec![0.5; out * inp], out, inp, None).unwrap();
    let (x, mut y) =
        (b.upload_activations(&vec![0.5; rows * inp], rows, inp).unwrap(), b.activations(rows, out).unwrap());
    b.linear(&x, &weight, None, &mut y).unwrap();
    assert_eq!(b.take_profile().unwrap(), [], "nobody asked");
    b.start_profile();
    b.linear(&x, &weight, None, &mut y).unwrap();
    let addend = b.upload_activations(&vec![0.5; rows * out], rows, out).unwrap();
    b.add(&mut y, &addend).unwrap();
    let profile = b.take_profile().unwrap();
    let names: Vec<&str> = profile.iter().map(|timed| timed.name.as_str()).collect();
    assert_eq!(names, ["product_f32_to_f32", "add_f32"]);
    assert_eq!(profile[0].size, [rows, out, inp]);
    assert!(profile.iter().all(|timed| (0.0..1e4).contains(&timed.milliseconds)), "{profile:?}");
    assert_eq!(b.take_profile().unwrap(), [], "told already");
}

/// Memory of other processes is reported separately from that of this backend.
#[test]
fn memory_of_others_is_measured() {
    let b = backend(Storage::F32);
    let (bytes, taken) = b.used_by_others().unwrap();
    assert!(taken > 0 && taken < bytes, "kernels take some: {taken} of {bytes}");
    let _vector = b.reals(64 << 20).unwrap();
    let (_, later) = b.used_by_others().unwrap();
    // The driver allocates whole pages, and other processes may start or end.
    assert!(later.abs_diff(taken) < 64 << 20, "{later} {taken}");
}

#[test]
fn storage_rounds_to_nearest_even_and_keeps_nan() {
    let values = [1.0, -2.5, 1.0 + 1.0 / 256.0, 1.0 + 3.0 / 256.0, f32::INFINITY, f32::NAN];
    let stored = |storage| {
        let b = backend(storage);
        b.read_activations(&b.upload_activations(&values, 2, 3).unwrap()).unwrap()
    };
    assert_eq!(stored(Storage::F32)[..5], values[..5]);
    assert_eq!(stored(Storage::Bf16)[..5], [1.0, -2.5, 1.0, 1.0 + 4.0 / 256.0, f32::INFINITY]);
    assert!(stored(Storage::F32)[5].is_nan() && stored(Storage::Bf16)[5].is_nan());
}

/// Covers kernels with accesses of 16 bytes (64 columns) and of single elements (33). A limit for the error would not detect truncation,
/// whose error is at most twice that of rounding.
#[test]
fn results_are_rounded_to_nearest_even() {
    let b = backend(Storage::Bf16);
    for cols in [33, 64] {
        let rows = 20;
        let round = |value: f32| half::bf16::from_f32(value).to_f32();
        let values: Vec<f32> = Source::new(9).floats(rows * cols, 1.0).into_iter().map(round).collect();
        let table = b.pack_embedding(&values, rows, cols).unwrap();
        let ids = b.upload_indices(&(0..rows as u32).collect::<Vec<_>>()).unwrap();
        let mut out = b.activations(rows, cols).unwrap();
        b.embedding(&table, &ids, 1.1, &mut out).unwrap();
        let want: Vec<f32> = values.iter().map(|value| round(value * 1.1)).collect();
        assert_eq!(b.read_activations(&out).unwrap(), want, "{cols} columns");
    }
}

/// Larger than both halves of the staging buffer, so that a half is reused while its copy may still be running.
#[test]
fn long_copies_arrive_whole() {
    let b = backend(Storage::Bf16);
    let values: Vec<i64> = (0..3_000_000).map(|i| i * 0x0001_0203_0405).collect();
    let mut vector = b.integers(values.len()).unwrap();
    let mut read = vec![1; values.len()];
    b.read_integers(&vector, &mut read).unwrap();
    assert!(read.iter().all(|&value| value == 0));
    b.write_integers(&mut vector, &values).unwrap();
    let reals = Source::new(3).floats(1_200_001, 1.0);
    let (short, long) = (b.upload_reals(&reals[..7]).unwrap(), b.upload_reals(&reals).unwrap());
    b.read_integers(&vector, &mut read).unwrap();
    assert_eq!(read, values);
    assert_eq!(b.read_reals(&long).unwrap(), reals);
    assert_eq!(b.read_reals(&short).unwrap(), reals[..7]);
    b.clear_integers(&mut vector).unwrap();
    b.read_integers(&vector, &mut read).unwrap();
    assert!(read.iter().all(|&value| value == 0));
}

/// The vocabulary is so large that only eight rows of logits are computed at a time, so the ninth and tenth are in a second chunk. They
/// equal rows of the first chunk, but not those with the same index.
#[test]
fn a_second_chunk_of_logits_gives_what_the_first_gives() {
    let b = backend(Storage::Bf16);
    let (like, vocab) = ([0, 1, 2, 3, 4, 5, 6, 7, 3, 1], 1 << 20);
    let rows = like.len();
    let head = b.tied_head(&b.pack_embedding(Source::new(4).floats(vocab, 1.0), vocab, 1).unwrap()).unwrap();
    let hidden: Vec<f32> = like.iter().map(|&row| 0.25 * (1 + row) as f32).collect();
    let targets: Vec<u32> = like.iter().map(|&row| 77 * row).collect();
    let (hidden, targets) = (b.upload_activations(&hidden, rows, 1).unwrap(), b.upload_indices(&targets).unwrap());
    let (mut losses, mut d_hidden) = (b.reals(rows).unwrap(), b.activations(rows, 1).unwrap());
    b.linear_cross_entropy(&hidden, Head::uncapped(&head), &targets, &mut losses, Some(&mut d_hidden)).unwrap();
    let (losses, d_hidden) = (b.read_reals(&losses).unwrap(), b.read_activations(&d_hidden).unwrap());
    // Each logit is computed in one product, in a fixed order. The order of the gradient's sum may differ.
    for (row, like) in [(8, 3), (9, 1)] {
        assert_eq!(losses[row], losses[like]);
        assert!((d_hidden[row] - d_hidden[like]).abs() <= d_hidden[like].abs() / 64.0, "{d_hidden:?}");
    }
    assert!(losses[1] != losses[0] && (d_hidden[1] - d_hidden[0]).abs() > d_hidden[0].abs() / 64.0);
}

/// The same for distances: the ninth row is in a second chunk, and equals the fourth.
#[test]
fn distances_of_a_later_chunk_are_those_of_the_first() {
    let b = backend(Storage::Bf16);
    let (like, vocab) = ([0_u8, 1, 2, 3, 4, 5, 6, 7, 3], 700_000);
    let weight = [[1.0, -1.0].as_slice(), &Source::new(4).floats(vocab - 2, 1.0)].concat();
    let head = b.pack_linear(weight, vocab, 1, None).unwrap();
    let states = |step: f32| b.upload_activations(&like.map(|row| step * f32::from(1 + row)), 9, 1).unwrap();
    let targets = b.upload_indices(&like.map(|row| u32::from(row % 2))).unwrap();
    let mut results = [(); 2].map(|()| (b.reals(9).unwrap(), states(0.0)));
    let [mse, emd] = &mut results;
    b.linear_divergence(&states(0.25), &states(-0.5), Head::uncapped(&head), Divergence::Mse, &mut mse.0, &mut mse.1)
        .unwrap();
    b.linear_emd(&states(0.25), Head::uncapped(&head), &targets, Emd::Exact, &mut emd.0, &mut emd.1).unwrap();
    for (distances, d_hidden) in &results {
        for values in [b.read_reals(distances).unwrap(), b.read_activations(d_hidden).unwrap()] {
            let is_like = |row: usize| (values[8] - values[row]).abs() <= values[row].abs() / 64.0;
            assert!(is_like(3) && !is_like(0), "{values:?}");
        }
    }
}

#[test]
fn dropped_buffers_are_used_again_and_zeroed() {
    let b = backend(Storage::F32);
    b.reserve(4096).unwrap();
    let before = b.memory();
    for len in [1000, 990, 1000, 970] {
        let vector = b.upload_reals(&vec![7.0; len]).unwrap();
        drop(vector);
        assert!(b.read_reals(&b.reals(len).unwrap()).unwrap().iter().all(|&value| value == 0.0));
    }
    let after = b.memory();
    assert_eq!(after.in_use, before.in_use);
    assert_eq!(after.allocated, before.allocated);
    assert!(after.peak > before.in_use);
}

/// Without a reservation, a memory checker detects accesses outside of buffers and after they are freed.
#[test]
fn unreserved_memory_is_taken_and_given_back_buffer_by_buffer() {
    let b = backend(Storage::F32);
    let before = b.memory();
    for len in [1, 64, 65, 100_000] {
        let vector = b.reals(len).unwrap();
        let taken = b.memory().allocated - before.allocated;
        assert!((len * 4..len * 4 + 256).contains(&taken), "{len} elements: {taken} bytes");
        drop(vector);
        assert_eq!(b.memory().allocated, before.allocated);
    }
}

/// Allocates buffers of many sizes, of which only a few exist at a time.
#[test]
fn ever_new_sizes_take_no_more_than_was_reserved() {
    let b = backend(Storage::F32);
    b.reserve(16 << 20).unwrap();
    let (reserved, mut live) = (b.memory().allocated, Vec::new());
    for size in 1..40 {
        live.push(b.upload_reals(&vec![size as f32; size * 9973]).unwrap());
        live.rotate_left(size % 3);
        live.truncate(5);
    }
    assert_eq!(b.memory().allocated, reserved);
    assert!(live.iter().all(|vector| b.read_reals(vector).unwrap().windows(2).all(|pair| pair[0] == pair[1])));
    // A buffer that does not fit allocates more memory, once.
    for _ in 0..2 {
        drop(b.reals(5 << 20).unwrap());
    }
    let memory = b.memory();
    assert!(memory.allocated > reserved && memory.allocated <= 2 * memory.peak, "{memory:?}");
}

#[test]
fn a_buffer_that_is_too_large_is_an_error_with_its_purpose() {
    let b = backend(Storage::F32);
    assert!(matches!(b.reals(1 << 45), Err(KernelError::OutOfMemory { requested, .. }) if requested >= 1 << 47));
    // The backend continues to work.
    assert_eq!(b.read_reals(&b.upload_reals(&[1.0]).unwrap()).unwrap(), [1.0]);
}

#[test]
fn a_device_that_is_not_there_is_an_error() {
    let error = CudaBackend::new(4096, Storage::F32).unwrap_err().to_string();
    assert!(error.contains("cuda:4096"), "{error}");
}

#[test]
fn the_probe_names_the_device() {
    let probe = probe();
    assert!(probe.failure.is_none(), "{probe:?}");
    assert!(probe.driver.is_some_and(|version| version >= (13, 0)) && probe.cublaslt.is_some(), "{probe:?}");
    let device = &probe.devices[0];
    assert!(device.capability >= (8, 0) && device.memory > 0 && !device.name.is_empty(), "{device:?}");
    let arithmetic = backend(Storage::Bf16).arithmetic().unwrap();
    assert!(arithmetic.contains("bf16") && arithmetic.contains(&device.name), "{arithmetic}");
}
