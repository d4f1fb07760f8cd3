//! Tests properties of the CPU backend beyond the contract: reproducible bits and bounded memory.

mod shared_prefix;

use super::{CpuBackend, Isa};
use crate::conformance::{Precision, Source, distances, families, short_families};
use crate::{
    AttentionBackwardOps, AttentionOps, AttentionShape, Backend, Buffers, DistanceScratch, FrozenWeights, Head,
    HeadOps, PackedLayout, Storage,
};

crate::conformance_suite!(one_thread, CpuBackend::new(1).unwrap(), Precision::F32);
crate::conformance_suite!(two_threads, CpuBackend::new(2).unwrap(), Precision::F32);
crate::conformance_suite!(avx2, on(2, Storage::F32, Isa::Avx2), Precision::F32);
crate::conformance_suite!(f32_by_amx, on(2, Storage::F32, Isa::AmxThirds), Precision::F32);
crate::conformance_suite!(bf16_by_amx, on(2, Storage::Bf16, Isa::Amx), Precision::Bf16);
crate::conformance_suite!(bf16_by_pairs, on(2, Storage::Bf16, Isa::Avx512Bf16), Precision::Bf16);
crate::conformance_suite!(bf16_widened, on(2, Storage::Bf16, widest()), Precision::Bf16);

/// A backend with this instruction set, or with the fastest one if the processor does not have it.
fn on(threads: usize, storage: Storage, isa: Isa) -> CpuBackend {
    let there = if isa.is_there() { isa } else { Isa::best(storage) };
    CpuBackend::with(threads, storage, there).unwrap()
}

/// Reserves memory and fills it with NaN, to detect reads of uninitialized memory.
pub(in crate::cpu) fn leave_behind(b: &CpuBackend, bytes: usize) {
    b.reserve(bytes).unwrap();
    b.memory.take(bytes / size_of::<f32>(), "test").unwrap().as_mut_slice().fill(f32::NAN);
}

/// The fastest instruction set that supports all storage types.
fn widest() -> Isa {
    Isa::all_there().find(|isa| isa.fits(Storage::F32) && isa.fits(Storage::Bf16)).unwrap()
}

/// Every operation gives the same bits with one, two and three threads, and with reused buffers; and with every instruction set, if vectors
/// of f32 are multiplied.
#[test]
fn bits_do_not_depend_on_threads() {
    let best = widest();
    let kinds: [(Storage, &[(Isa, usize)]); 5] = [
        (Storage::F32, &[(best, 1), (best, 2), (best, 3), (best, 2), (Isa::Avx2, 2)]),
        (Storage::F32, &[(Isa::AmxThirds, 1), (Isa::AmxThirds, 2), (Isa::AmxThirds, 3)]),
        (Storage::Bf16, &[(best, 1), (Isa::Avx2, 2)]),
        (Storage::Bf16, &[(Isa::Avx512Bf16, 1), (Isa::Avx512Bf16, 3)]),
        (Storage::Bf16, &[(Isa::Amx, 1), (Isa::Amx, 2), (Isa::Amx, 3)]),
    ];
    for (storage, kinds) in kinds {
        let there = kinds.iter().filter(|(isa, _)| isa.is_there());
        let with = |(isa, threads): &(Isa, usize)| CpuBackend::with(*threads, storage, *isa).unwrap();
        // The last one is repeated with packed weights, which are only used for f32.
        let packed = kinds.last().filter(|(isa, _)| isa.is_there()).map(|kind| with(kind).with_packed_weights());
        let backends: Vec<_> = there.map(with).chain(packed).collect();
        let Some((reference, others)) = backends.split_first() else { continue };
        let families = if storage == Storage::F32 { families() } else { short_families() };
        for (name, family) in families {
            let first = family(reference);
            for backend in others {
                for (a, b) in first.iter().zip(family(backend)) {
                    let same = a.got.iter().zip(&b.got).all(|(a, b)| a.to_bits() == b.to_bits());
                    assert!(
                        same,
                        "{name}: {} differs with {} threads and {:?}",
                        a.what,
                        backend.threads(),
                        backend.isa
                    );
                }
            }
        }
    }
}

#[test]
fn what_does_not_fit_is_refused() {
    if Isa::Avx512Bf16.is_there() {
        assert!(CpuBackend::with(1, Storage::F32, Isa::Avx512Bf16).is_err());
    }
    if let Some(missing) = Isa::ALL.into_iter().find(|isa| !isa.is_there()) {
        assert!(CpuBackend::with(1, Storage::Bf16, missing).unwrap_err().to_string().contains(missing.name()));
    }
}

#[test]
fn attention_scratch_grows_with_the_length_and_not_its_square() {
    let peak = |length: u32| {
        let b = CpuBackend::new(2).unwrap();
        let mut source = Source::new(1);
        let (rows, packing) = (length as usize, b.upload_packing(&PackedLayout::new(&[length], &[0])).unwrap());
        let shape = AttentionShape { heads: 2, kv_heads: 1, head_dim: 16, scale: 0.25, window: None };
        let mut matrix = |cols| source.matrix(&b, rows, cols, 1.0).0;
        let (q, k, v, d_out) = (matrix(32), matrix(16), matrix(16), matrix(32));
        let (mut out, mut d_q, mut d_k, mut d_v) = (matrix(32), matrix(32), matrix(16), matrix(16));
        let mut saved = b.reals(rows * 2).unwrap();
        let before = b.memory().in_use;
        b.reset_peak_memory();
        b.attention(&q, &k, &v, &packing, &shape, &mut out, &mut saved).unwrap();
        b.attention_backward(&d_out, &q, &k, &v, &out, &saved, &packing, &shape, &mut d_q, &mut d_k, &mut d_v).unwrap();
        assert_eq!(b.memory().in_use, before, "scratch was not returned");
        b.memory().peak - before
    };
    let (short, long) = (peak(1000), peak(4000));
    assert!(long < 4 * short, "{short} -> {long} bytes");
    assert!(long < 4000 * 4000 * 4 / 20, "{long} bytes for a length of 4000");
}

#[test]
fn logits_never_exist_whole() {
    let b = CpuBackend::new(2).unwrap();
    let mut source = Source::new(2);
    let (rows, hidden, vocab) = (2000, 4, 50_000);
    let head = b.pack_linear(source.floats(vocab * hidden, 0.1), vocab, hidden, None).unwrap();
    let x = source.matrix(&b, rows, hidden, 1.0).0;
    let targets = b.upload_indices(&source.indices(rows, vocab)).unwrap();
    let (mut losses, mut d_x) = (b.reals(rows).unwrap(), b.activations(rows, hidden).unwrap());
    let before = b.memory().in_use;
    b.reset_peak_memory();
    b.linear_cross_entropy(&x, Head::uncapped(&head), &targets, &mut losses, Some(&mut d_x)).unwrap();
    let scratch = b.memory().peak - before;
    assert!(scratch <= 5 << 20, "{scratch} bytes");
}

#[test]
fn distances_go_through_the_rows_in_chunks() {
    let (rows, hidden, vocab) = (1100, 4, 200);
    for softcap in [None, Some(2.0)] {
        let b = CpuBackend::new(2).unwrap();
        for comparison in distances::random(&b, &mut Source::new(4), (rows, hidden, vocab, true), softcap) {
            comparison.check(Precision::F32);
        }
        let planned: usize = b.footprint().distances(rows, vocab, hidden, softcap.is_some()).iter().sum();
        let peak = b.memory().peak;
        let operands = 4 * rows * hidden * size_of::<f32>();
        assert!((planned..planned + operands).contains(&peak), "{peak} bytes, {planned} planned");
        assert!(peak < rows * vocab * size_of::<f32>());
    }
}

/// If a model is certain, the target's probability is nearly one, and the other tokens contribute little to the gradient. The target must
/// not cancel these contributions, nor may impossible tokens affect the others.
#[test]
fn gradients_of_sure_rows_and_impossible_tokens() {
    let b = CpuBackend::new(2).unwrap();
    let (hidden, vocab, target) = (16, 5000, 2345);
    let mut source = Source::new(3);
    let weight = source.floats(vocab * hidden, 1.0);
    let mut bias = vec![0.0; vocab];
    bias[..1500].fill(f32::NEG_INFINITY);
    bias[target] = 15.0;
    let x = source.floats(hidden, 0.1);
    let head = b.pack_linear(&weight, vocab, hidden, Some(&bias)).unwrap();
    let (mut losses, mut d_x) = (b.reals(1).unwrap(), b.activations(1, hidden).unwrap());
    let targets = b.upload_indices(&[target as u32]).unwrap();
    let stored = b.upload_activations(&x, 1, hidden).unwrap();
    b.linear_cross_entropy(&stored, Head::uncapped(&head), &targets, &mut losses, Some(&mut d_x)).unwrap();

    let logit = |row: usize| {
        let products = weight[row * hidden..].iter().zip(&x).map(|(w, x)| f64::from(*w) * f64::from(*x));
        products.sum::<f64>() + f64::from(bias[row])
    };
    let others = (1500..vocab).filter(|&row| row != target);
    let exponentials: Vec<(usize, f64)> = others.map(|row| (row, (logit(row) - logit(target)).exp())).collect();
    let exact = exponentials.iter().map(|(_, e)| e).sum::<f64>().ln_1p();
    let loss = f64::from(b.read_reals(&losses).unwrap()[0]);
    assert!((loss - exact).abs() < 2e-6, "{loss}, {exact}");
    // Uses the sum that the loss implies, because backends may sum the exponentials differently (docs/design/kernels.md).
    let pulls = |i: usize| {
        let weight = |row: usize| f64::from(weight[row * hidden + i]);
        let others: f64 = exponentials.iter().map(|(row, e)| e * weight(*row)).sum();
        others * (-loss).exp() + (-loss).exp_m1() * weight(target)
    };
    let want: Vec<f64> = (0..hidden).map(pulls).collect();
    let size = want.iter().fold(0.0, |max: f64, x| max.max(x.abs()));
    for (got, want) in b.read_activations(&d_x).unwrap().into_iter().zip(want) {
        assert!((f64::from(got) - want).abs() < 1e-5 * size, "{got}, {want}, of {size}");
    }
}

#[test]
fn a_second_micro_batch_allocates_nothing_new() {
    let b = CpuBackend::new(2).unwrap();
    b.reserve(1 << 16).unwrap();
    let run =
        || families::<CpuBackend>().into_iter().filter(|(name, _)| *name == "linear").for_each(|(_, f)| drop(f(&b)));
    run();
    let allocated = b.memory().allocated;
    run();
    // Threads may use scratch memory at the same time or one after the other.
    assert!(b.memory().allocated <= allocated + (1 << 20), "{allocated} -> {}", b.memory().allocated);
    assert_eq!(b.memory().in_use, 0);
}

#[test]
fn the_description_names_what_matters() {
    let description = on(1, Storage::F32, Isa::Avx2).arithmetic().unwrap();
    for part in ["cpu f32", "fused multiply-add", "sums of up to 576"] {
        assert!(description.contains(part), "{description}");
    }
}

/// Compares the loops for this machine's best instruction set with those of the baseline.
#[test]
fn bits_do_not_depend_on_the_instruction_set() {
    use super::{attention, dropout, fixed, gated, logit_rows, norm, rotary, simd};
    let mut source = Source::new(3);
    for len in [2, 15, 16, 31, 33, 127, 576, 1000] {
        let (x, y, z) = (source.floats(len, 2.0), source.floats(len, 2.0), source.floats(len, 2.0));
        let bits = |values: &[f32]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
        let both = |best: &dyn Fn(&mut [f32]), baseline: &dyn Fn(&mut [f32])| {
            let (mut a, mut b) = (z.clone(), z.clone());
            best(&mut a);
            baseline(&mut b);
            assert_eq!(bits(&a), bits(&b), "{len} elements");
        };
        assert_eq!(simd::dot(&x, &y).to_bits(), simd::dot::baseline(&x, &y).to_bits());
        let exponentials = |add: fn(&mut [f32], f32, &mut [f32; simd::LANES])| {
            let (mut row, mut sums) = (z.clone(), [0.5; simd::LANES]);
            add(&mut row, 3.0, &mut sums);
            [bits(&row), bits(&sums)]
        };
        assert_eq!(
            exponentials(attention::add_exponentials),
            exponentials(attention::add_exponentials::baseline),
            "{len} elements"
        );
        both(&|out| gated::silu_gate(&x, &y, out), &|out| gated::silu_gate::baseline(&x, &y, out));
        both(&|out| gated::gelu_gate(&x, &y, out), &|out| gated::gelu_gate::baseline(&x, &y, out));
        both(&|out| gated::gelu_gate_backward(&x, &y, &z, &mut x.clone(), out), &|out| {
            gated::gelu_gate_backward::baseline(&x, &y, &z, &mut x.clone(), out);
        });
        both(
            &|out| {
                norm::norm_group(&x, &y, 1.0, 1e-5, out);
            },
            &|out| {
                norm::norm_group::baseline(&x, &y, 1.0, 1e-5, out);
            },
        );
        both(&|out| norm::norm_group_backward(&x, &y, &x, 1.0, 0.7, true, out), &|out| {
            norm::norm_group_backward::baseline(&x, &y, &x, 1.0, 0.7, true, out);
        });
        both(&logit_rows::softmax, &logit_rows::softmax::baseline);
        both(&|out| out[0] = logit_rows::kl(out, &mut x.clone()), &|out| {
            out[0] = logit_rows::kl::baseline(out, &mut x.clone());
        });
        both(&|out| out[0] = logit_rows::mean_cost(out, &mut x.clone(), &y, 1), &|out| {
            out[0] = logit_rows::mean_cost::baseline(out, &mut x.clone(), &y, 1);
        });
        let philox = crate::Philox::dropout(1, 2);
        both(&|out| dropout::mask_row(philox, 3, 4, 5, 1 << 31, 2.0, &x, out), &|out| {
            dropout::mask_row::baseline(philox, 3, 4, 5, 1 << 31, 2.0, &x, out);
        });
        both(&|out| rotary::rotate_row(out, &x[..len / 2], &y, -1.0), &|out| {
            rotary::rotate_row::baseline(out, &x[..len / 2], &y, -1.0);
        });
        let (mut a, mut b) = (vec![7; len], vec![7; len]);
        fixed::add_rounded(&x, 1024.0, &mut a);
        fixed::add_rounded::baseline(&x, 1024.0, &mut b);
        assert_eq!(a, b);
        assert_eq!(fixed::squares(&x).to_bits(), fixed::squares::baseline(&x).to_bits());
    }
}
