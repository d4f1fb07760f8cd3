//! Tests behaviour in which GPUs may differ from the software device's default: other rounding of approximate instructions, other orders of
//! the sums of tensor cores, and other orders of warps and streams.
//!
//! Each run has its own process, because the device reads its settings at the start. Only our device has these settings
//! (testing/softgpu/README.md): if `BALLAST_TEST_DEVICE` names another one, the tests are skipped.
#![cfg(all(feature = "cuda", feature = "reference"))]
// Writes to stderr directly, because the test harness hides the output of passing tests.
#![allow(clippy::unwrap_used, clippy::explicit_write)]

use ballast_kernels::KernelError;
use ballast_kernels::conformance::{Comparison, Precision, short_families, skip_without_our_device};
use ballast_kernels::cuda::{CudaBackend, Library, Storage, probe};
use std::io::Write as _;
use std::process::Command;

/// Families that take a second or two each.
const QUICK: [&str; 5] = ["rows", "norm", "rotary", "gated", "optimizer"];
/// Prefix of the line with the digest of a run's results.
const DIGEST: &str = "digest of all results: ";

/// FNV-1a of the bits of all values.
fn digest<'a>(comparisons: impl Iterator<Item = &'a Comparison>) -> u64 {
    let bytes = comparisons.flat_map(|comparison| &comparison.got).flat_map(|value| value.to_bits().to_le_bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

const F32: (Storage, Precision) = (Storage::F32, Precision::F32);
const BF16: (Storage, Precision) = (Storage::Bf16, Precision::Bf16);

/// Checks families in these storage types and prints the digest of their results.
fn check(types: &[(Storage, Precision)], wanted: impl Fn(&str) -> bool) {
    let mut all = Vec::new();
    for &(storage, precision) in types {
        let backend = CudaBackend::new(0, storage).unwrap();
        for (_, family) in short_families::<CudaBackend>().iter().filter(|(name, _)| wanted(name)) {
            let comparisons = family(&backend);
            comparisons.iter().for_each(|comparison| comparison.check(precision));
            all.extend(comparisons);
        }
    }
    println!("{DIGEST}{:016x}", digest(all.iter()));
}

#[test]
#[ignore = "run by the others, in processes of their own"]
fn all_families_in_f32() {
    check(&[F32], |_| true);
}

#[test]
#[ignore = "run by the others, in processes of their own"]
fn all_families_in_bf16() {
    check(&[BF16], |_| true);
}

#[test]
#[ignore = "run by the others, in processes of their own"]
fn quick_families() {
    check(&[F32, BF16], |name| QUICK.contains(&name));
}

#[test]
#[ignore = "run by another, in a process of its own"]
fn refused_for_its_driver() {
    let error = CudaBackend::new(0, Storage::F32).unwrap_err();
    assert!(matches!(error, KernelError::Unusable(_)), "{error}");
    let text = error.to_string();
    assert!(text.contains("CUDA 12.8") && text.contains("version 580 or later") && !text.contains('\n'), "{text}");
    let probe = probe();
    assert_eq!((probe.driver, probe.devices.len(), probe.missing), (Some((12, 8)), 1, vec![Library::Driver]));
}

/// Runs one of the sets of families above with these settings of the device, and returns its digest.
fn run(test: &str, scheduler: &str, seed: u64, perturb: bool) -> String {
    let settings = format!("SOFTGPU_SCHED={scheduler} SOFTGPU_SEED={seed} SOFTGPU_PERTURB={}", u8::from(perturb));
    let said = pass(test, &settings);
    let (_, digest) = said.split_once(DIGEST).expect("a run that passed prints its digest");
    digest.lines().next().unwrap().to_owned()
}

/// Runs one of the tests above with these settings of the device. Checks that it passes, and returns its output.
fn pass(test: &str, settings: &str) -> String {
    println!("{test} with {settings}");
    let done = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--ignored", "--nocapture"])
        .envs(settings.split(' ').map(|setting| setting.split_once('=').unwrap()))
        .output()
        .unwrap();
    let (said, complained) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "{test} with {settings}:\n{said}\n{complained}");
    said.into_owned()
}

/// Without this check, a driver older than CUDA 13.0 would fail later, with unhelpful messages.
#[test]
fn a_driver_that_is_too_old_is_refused_in_one_line() {
    if !skip_without_our_device() {
        pass("refused_for_its_driver", "SOFTGPU_DRIVER=12080");
    }
}

/// `BALLAST_TEST_SEED` chooses the perturbation; `make test-cuda` takes another for every commit.
#[test]
fn perturbed_results_stay_within_their_bounds() {
    if skip_without_our_device() {
        return;
    }
    let seed = std::env::var("BALLAST_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    writeln!(std::io::stderr(), "perturbed with BALLAST_TEST_SEED={seed}").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| run("all_families_in_f32", "lazy", seed, true));
        run("all_families_in_bf16", "lazy", seed, true);
    });
    let (plain, moved) = (run("quick_families", "lazy", seed, false), run("quick_families", "lazy", seed, true));
    assert_ne!(plain, moved, "the device perturbs nothing");
}

#[test]
fn bits_do_not_depend_on_the_order_of_work() {
    if skip_without_our_device() {
        return;
    }
    let lazy = run("quick_families", "lazy", 0, false);
    assert_eq!(lazy, run("quick_families", "eager", 0, false), "eager streams");
    assert_eq!(lazy, run("quick_families", "eager", 7, false), "eager streams, other warps first");
}
