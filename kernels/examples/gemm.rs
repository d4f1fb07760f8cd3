//! Measures the CPU's matrix products with the shapes of SmolLM2-135M, and compares them with the processor's peak: `make gemm`.
//!
//! Prints one JSON object per line, as `make bench` does. Figures are GFLOP/s, the best of several tries. The peak is measured with a loop
//! that only multiplies and adds registers, times the number of threads. It runs between the tries, because clock rates change. An optional
//! argument names the instruction set to measure, as `train.isa` does.

use ballast_kernels::cpu::{CpuBackend, Isa};
use ballast_kernels::{Buffers, FrozenWeights, Head, HeadOps, KernelError, LinearOps, Storage, Target};
use std::time::Instant;

/// Rows of activations: a micro-batch.
const ROWS: usize = 1024;
/// Outputs and inputs of the model's linear layers, with the names that `config.json` gives them.
const LINEARS: [(&str, usize, usize); 4] =
    [("q, o", 576, 576), ("k, v", 192, 576), ("gate, up", 1536, 576), ("down", 576, 1536)];
const VOCAB: (usize, usize) = (49_152, 576);
/// Rows that bear loss.
const SCORED: usize = 600;
/// Bytes of scratch memory, reserved once as in training: otherwise every call would have page faults.
const SCRATCH: usize = 128 << 20;
/// Calls between two measurements of the peak.
const CALLS: usize = 5;

fn main() -> Result<(), KernelError> {
    for (storage, isa) in ways(std::env::args().nth(1).as_deref())? {
        for threads in [1, 2] {
            measure(threads, storage, isa)?;
        }
    }
    Ok(())
}

/// The instruction sets to measure: the requested one, or the fastest for each storage type, and the fastest that multiplies f32 directly.
fn ways(wanted: Option<&str>) -> Result<Vec<(Storage, Isa)>, KernelError> {
    let storages = [Storage::F32, Storage::Bf16];
    if let Some(name) = wanted {
        let named = |storage| Isa::all_there().find(|isa| isa.fits(storage) && isa.name() == name);
        let ways: Vec<_> = storages.into_iter().filter_map(|storage| Some((storage, named(storage)?))).collect();
        return if ways.is_empty() {
            Err(KernelError::Device(format!("this processor has no {name}")))
        } else {
            Ok(ways)
        };
    }
    let mut ways = storages.map(|storage| (storage, Isa::best(storage))).to_vec();
    let by_vectors = Isa::all_there().find(|isa| storages.into_iter().all(|storage| isa.fits(storage)));
    ways.extend(by_vectors.map(|isa| (Storage::F32, isa)).filter(|way| !ways.contains(way)));
    Ok(ways)
}

fn measure(threads: usize, storage: Storage, isa: Isa) -> Result<(), KernelError> {
    let b = CpuBackend::with(threads, storage, isa)?;
    b.reserve(SCRATCH)?;
    let report = |what: &str, flops: f64, Best { seconds, peak }: Best| {
        let (ours, peak) = (flops / seconds / 1e9, threads as f64 * peak / 1e9);
        println!(
            r#"{{"measure": "{what}, GFLOP/s, {} by {}, {threads} threads", "ballast": {ours:.1}, "column": "registers alone", "peer": {peak:.1}, "ratio": {:.3}}}"#,
            storage.suffix(),
            isa.name(),
            ours / peak
        );
    };
    // Totals of all linear layers, with the operations that the peak would allow in the same time.
    let (mut all_flops, mut all_seconds, mut all_peak) = (0.0, 0.0, 0.0);
    for (name, out, inp) in LINEARS {
        let flops = 2.0 * (ROWS * out * inp) as f64;
        let layer = b.pack_linear(values(out * inp), out, inp, None)?;
        let x = b.upload_activations(&values(ROWS * inp), ROWS, inp)?;
        let (mut y, mut d_x) = (b.activations(ROWS, out)?, b.activations(ROWS, inp)?);
        let forward = best(&b, || b.linear(&x, &layer, None, &mut y))?;
        let backward = best(&b, || b.linear_backward(&y, &x, &layer, None, Some(Target::Overwrite(&mut d_x))))?;
        for (product, best) in [("x Wt", forward), ("dy W", backward)] {
            report(&format!("{product} of {name} [{out}, {inp}]"), flops, best);
            all_flops += flops;
            all_seconds += best.seconds;
            all_peak += best.seconds * best.peak;
        }
    }
    report("these eight together", all_flops, Best { seconds: all_seconds, peak: all_peak / all_seconds });
    // Scaled so that the exponentials of the logits do not underflow.
    let weight: Vec<f32> = values(VOCAB.0 * VOCAB.1).into_iter().map(|x| 0.05 * x).collect();
    let head = b.pack_linear(&weight, VOCAB.0, VOCAB.1, None)?;
    let hidden = b.upload_activations(&values(SCORED * VOCAB.1), SCORED, VOCAB.1)?;
    let targets = b.upload_indices(&[7; SCORED])?;
    let (mut losses, mut d_hidden) = (b.reals(SCORED)?, b.activations(SCORED, VOCAB.1)?);
    let loss = best(&b, || {
        b.linear_cross_entropy(&hidden, Head::uncapped(&head), &targets, &mut losses, Some(&mut d_hidden))
    })?;
    report("vocabulary's products and the loss between them", 4.0 * (SCORED * VOCAB.0 * VOCAB.1) as f64, loss);
    Ok(())
}

/// Values without subnormals or zeros.
fn values(len: usize) -> Vec<f32> {
    (0..len).map(|i| ((i * 7919) % 2003) as f32 / 1001.5 - 1.0).collect()
}

/// The fastest of several calls.
#[derive(Clone, Copy)]
struct Best {
    seconds: f64,
    /// Peak of one thread, measured at the same time.
    peak: f64,
}

fn best(b: &CpuBackend, mut work: impl FnMut() -> Result<(), KernelError>) -> Result<Best, KernelError> {
    // The first call has page faults.
    work()?;
    let (begun, mut best) = (Instant::now(), Best { seconds: f64::INFINITY, peak: 0.0 });
    while begun.elapsed().as_secs_f64() < 1.0 {
        best.peak = best.peak.max(b.register_peak());
        for _ in 0..CALLS {
            let start = Instant::now();
            work()?;
            best.seconds = best.seconds.min(start.elapsed().as_secs_f64());
        }
    }
    Ok(best)
}
