//! Compares products with those of the `matrixmultiply` crate, and their bits with each other.

use super::isa::Words;
use super::place::SHALLOW;
use super::summation::{DEEP, DEPTH, chunk};
use super::*;
use crate::Storage;
use crate::conformance::Source;
use crate::conformance::frozen::Plain;
use half::bf16;
use proptest::prelude::*;
use std::collections::HashMap;

/// `a b` by the `matrixmultiply` crate.
fn by_library(a: MatRef<'_>, b: MatRef<'_>) -> Vec<f32> {
    let mut c = vec![0.0; a.rows * b.cols];
    // SAFETY: `MatRef` holds all its elements, and `c` has a row for each of `a` and a column for each of `b`.
    unsafe {
        matrixmultiply::sgemm(
            a.rows,
            a.cols,
            b.cols,
            1.0,
            a.from(0, 0).as_ptr(),
            a.row_stride as isize,
            a.col_stride as isize,
            b.from(0, 0).as_ptr(),
            b.row_stride as isize,
            b.col_stride as isize,
            0.0,
            c.as_mut_ptr(),
            b.cols as isize,
            1,
        );
    }
    c
}

/// Instruction sets to test: those of x86 are emulated if this processor does not have them.
fn testable() -> impl Iterator<Item = Isa> {
    Isa::ALL.into_iter().filter(|isa| isa.is_there() || cfg!(target_arch = "x86_64") && *isa != Isa::Avx2)
}

/// Those that multiply f32.
fn for_f32() -> impl Iterator<Item = Isa> {
    testable().filter(|isa| isa.fits(Storage::F32))
}

fn distance(got: &[f32], want: &[f32]) -> f64 {
    let square = |x: f32| f64::from(x) * f64::from(x);
    let (apart, size) = got.iter().zip(want).fold((0.0, 0.0), |(d, n), (g, w)| (d + square(g - w), n + square(*w)));
    (apart / size).sqrt()
}

/// A matrix of normal values in either layout, with gaps between its rows or columns.
struct Operand {
    data: Vec<f32>,
    rows: usize,
    cols: usize,
    stride: usize,
    transposed: bool,
}

impl Operand {
    fn new(source: &mut Source, rows: usize, cols: usize, extra: usize, transposed: bool) -> Self {
        let (lines, length) = if transposed { (cols, rows) } else { (rows, cols) };
        let mut data = source.floats(lines * (length + extra), 1.0);
        // Some values are very small, down to subnormals.
        data.iter_mut().skip(2).step_by(5).enumerate().for_each(|(i, x)| *x *= 10_f32.powi(-30 - (i % 16) as i32));
        Self { data, rows, cols, stride: length + extra, transposed }
    }

    fn of<'a, T>(&self, data: &'a [T]) -> MatRef<'a, T> {
        match self.transposed {
            true => MatRef::strided(data, self.cols, self.rows, self.stride).t(),
            false => MatRef::strided(data, self.rows, self.cols, self.stride),
        }
    }

    fn get(&self) -> MatRef<'_> {
        self.of(&self.data)
    }

    /// The matrix as bf16, and the same values as f32.
    fn rounded(&self) -> (Vec<bf16>, Vec<f32>) {
        let narrow: Vec<bf16> = self.data.iter().map(|x| bf16::from_f32(*x)).collect();
        let wide = narrow.iter().map(|x| x.to_f32()).collect();
        (narrow, wide)
    }
}

fn product(isa: Isa, a: Factor<'_>, b: Factor<'_>) -> Vec<f32> {
    let (rows, cols) = (a.shape().0, b.shape().1);
    let mut c = vec![f32::NAN; rows * cols];
    sum_of_products(isa, Parallelism::OneThread, MatMut::new(&mut c, rows, cols), Store::Overwrite, &[Term::new(a, b)]);
    c
}

fn shapes() -> impl Strategy<Value = (usize, usize, usize)> {
    prop_oneof![
        (1..70_usize, 1..70_usize, 1..110_usize),
        (1..40_usize, 500..1100_usize, 1..40_usize),
        (120..260_usize, 1..40_usize, 30..300_usize),
        // Rows that use the same cache sets, so they are packed.
        (30..80_usize, Just(1024_usize), 30..70_usize),
        // Few rows, for which the right factor is read in place.
        (1..33_usize, 65..1100_usize, 33..110_usize)
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Products of any shape and layout, added to a matrix, agree with the library. They have the same bits for all instruction sets that
    /// sum equally and any number of threads, and write nothing outside of the target.
    #[test]
    fn products_agree_with_the_library((m, k, n) in shapes(), extra in 0..3_usize, transposed: [bool; 2], add: bool, seed: u32) {
        let mut source = Source::new(seed);
        let a = Operand::new(&mut source, m, k, extra, transposed[0]);
        let b = Operand::new(&mut source, k, n, extra, transposed[1]);
        let before = source.floats(m * (n + extra), 1.0);
        let store = if add { Store::Add } else { Store::Overwrite };
        let want = by_library(a.get(), b.get());
        let mut firsts: HashMap<&str, Vec<f32>> = HashMap::new();
        for isa in for_f32() {
            for threads in [1, 2, 3] {
                let threads = Threads::new(threads).unwrap();
                let mut c = before.clone();
                let target = MatMut::strided(&mut c, m, n, n + extra);
                sum_of_products(isa, Parallelism::AllThreads(&threads), target, store, &[Term::new(a.get(), b.get())]);
                let mut got = Vec::new();
                for (row, old) in c.chunks_exact(n + extra).zip(before.chunks_exact(n + extra)) {
                    got.extend(row[..n].iter().zip(old).map(|(x, old)| if add { x - old } else { *x }));
                    prop_assert_eq!(&row[n..], &old[n..]);
                }
                prop_assert!(distance(&got, &want) < 2e-6, "{isa:?}: {}", distance(&got, &want));
                let first = firsts.entry(isa.arithmetic()).or_insert_with(|| c.clone());
                prop_assert!(first.iter().zip(&c).all(|(a, b)| a.to_bits() == b.to_bits()), "{isa:?}, {} threads", threads.count());
            }
        }
    }

    /// Frozen weights may be bf16 or encoded while everything else is f32. The bits are those of the same values in f32.
    #[test]
    fn frozen_factors_are_widened_or_decoded_exactly((m, k, n) in shapes(), before in 0..40_usize, transposed: [bool; 2], seed: u32) {
        let mut source = Source::new(seed);
        let a = Operand::new(&mut source, m, k, 0, transposed[0]);
        let b = Operand::new(&mut source, k, n, 0, transposed[1]);
        let (narrow, wide) = b.rounded();
        // Use the last rows of a matrix.
        let encoded = Plain { values: [vec![f32::NAN; before * b.stride], b.data.clone()].concat(), cols: b.stride };
        let encoded = EncodedMatrix::new(&encoded, before..before + b.data.len() / b.stride, b.stride);
        let encoded = if transposed[1] { encoded.t() } else { encoded };
        for isa in for_f32() {
            let got = product(isa, a.get().into(), b.of(&narrow).into());
            prop_assert_eq!(got, product(isa, a.get().into(), b.of(&wide).into()), "{:?}", isa);
            let got = product(isa, a.get().into(), Factor::Encoded(encoded));
            prop_assert_eq!(got, product(isa, a.get().into(), b.get().into()), "{:?}", isa);
        }
    }

    /// With bf16 factors, every instruction set sums exact products in f32; those for f32 have the same bits as with converted factors. If
    /// pairs are multiplied, f32 factors are rounded first. The result is rounded once.
    #[test]
    fn bf16_is_multiplied_exactly((m, k, n) in shapes(), extra in 0..3_usize, transposed: [bool; 2], seed: u32) {
        let mut source = Source::new(seed);
        let a = Operand::new(&mut source, m, k, extra, transposed[0]);
        let b = Operand::new(&mut source, k, n, extra, transposed[1]);
        let ((narrow_a, wide_a), (narrow_b, wide_b)) = (a.rounded(), b.rounded());
        let want = by_library(a.of(&wide_a), b.of(&wide_b));
        for isa in testable().filter(|isa| isa.fits(Storage::Bf16)) {
            let got = product(isa, a.of(&narrow_a).into(), b.of(&narrow_b).into());
            prop_assert!(distance(&got, &want) < 2e-6, "{isa:?}: {}", distance(&got, &want));
            let same = match isa.words() {
                Words::Singles => product(isa, a.of(&wide_a).into(), b.of(&wide_b).into()),
                _ => product(isa, a.get().into(), b.get().into()),
            };
            prop_assert_eq!(&got, &same);
            for threads in [2, 3] {
                let threads = Threads::new(threads).unwrap();
                let mut c = vec![bf16::NAN; m * n];
                let term = Term::new(a.of(&narrow_a), b.of(&narrow_b));
                sum_of_products(isa, Parallelism::AllThreads(&threads), MatMut::new(&mut c, m, n), Store::Overwrite, &[term]);
                prop_assert!(c.iter().zip(&got).all(|(c, x)| *c == bf16::from_f32(*x)), "{isa:?}");
            }
        }
    }
}

/// A sum of products equals adding its terms one after the other. A bias is added to each row, and a NaN in the left factor affects only
/// its row.
#[test]
fn terms_biases_and_nan() {
    let mut source = Source::new(4);
    let (m, n) = (50, 70);
    let factors: Vec<[Vec<f32>; 2]> = [600, 16].map(|k| [source.floats(m * k, 1.0), source.floats(k * n, 1.0)]).into();
    let bias = source.floats(n, 1.0);
    let term = |index: usize| {
        let [a, b] = &factors[index];
        Term::new(MatRef::new(a, m, a.len() / m), MatRef::new(b, b.len() / n, n))
    };
    for isa in testable() {
        let run = |store: Store<'_>, terms: &[Term<'_>], mut c: Vec<f32>| {
            sum_of_products(isa, Parallelism::OneThread, MatMut::new(&mut c, m, n), store, terms);
            c
        };
        let zeros = vec![0.0; m * n];
        let together = run(Store::Overwrite, &[term(0), term(1)], zeros.clone());
        let apart = run(Store::Add, &[term(1)], run(Store::Overwrite, &[term(0)], zeros.clone()));
        assert!(distance(&together, &apart) < 1e-6, "{isa:?}");
        let biased = run(Store::Bias(&bias), &[term(0), term(1)], zeros.clone());
        let by_hand = together.iter().zip(bias.iter().cycle()).map(|(x, bias)| x + bias);
        assert!(biased.iter().copied().eq(by_hand), "{isa:?}");

        let mut left = factors[0][0].clone();
        let right = MatRef::new(&factors[0][1], 600, n);
        // NaNs of processors, of CUDA, and one whose payload is in the bits that bf16 does not have.
        for bits in [0x7fc0_0000, 0xffc0_0000, 0x7fff_ffff, 0xffff_ffff, 0x7f80_0001] {
            left[7 * 600 + 3] = f32::from_bits(bits);
            let left = MatRef::new(&left, m, 600);
            for term in [Term::new(left, right), Term::precise(left, right)] {
                let got = run(Store::Overwrite, &[term], zeros.clone());
                let only_there =
                    got.chunks(n).enumerate().all(|(row, values)| values.iter().all(|x| x.is_nan() == (row == 7)));
                assert!(only_there, "{isa:?}, {bits:#x}");
            }
        }
    }
}

/// A bias is added once, even if a long K needs several passes over the result.
#[test]
fn a_bias_and_a_long_sum() {
    let mut source = Source::new(6);
    let (m, k, n) = (20, 1300, 64);
    let [a, b, bias] = [m * k, k * n, n].map(|len| source.floats(len, 1.0));
    let (a, b) = (MatRef::new(&a, m, k), MatRef::new(&b, k, n));
    let want: Vec<f32> = by_library(a, b).iter().zip(bias.iter().cycle()).map(|(x, bias)| x + bias).collect();
    for isa in testable() {
        let mut got = vec![f32::NAN; m * n];
        sum_of_products(
            isa,
            Parallelism::OneThread,
            MatMut::new(&mut got, m, n),
            Store::Bias(&bias),
            &[Term::new(a, b)],
        );
        let most = if isa.words() == Words::Pairs { 1e-2 } else { 2e-6 };
        assert!(distance(&got, &want) < most, "{isa:?}: {}", distance(&got, &want));
    }
}

/// A layer whose K is too long for one panel, with a low-rank path in the last pass. At least 16 bits of the path count, and the result is
/// rounded once.
#[test]
fn long_sums_in_bf16_with_a_precise_term() {
    let mut source = Source::new(5);
    let (m, n) = (40, 35);
    for (k, rank) in [(8960, 16), (8192, 128), (5121, 3), (600, 8), (9824, 16)] {
        let [a, b] = [m * k, k * n].map(|len| source.floats(len, 1.0));
        let [a, b] = [a, b].map(|x| x.into_iter().map(bf16::from_f32).collect::<Vec<_>>());
        let [down, up] = [m * rank, rank * n].map(|len| source.floats(len, 20.0));
        let wide = |x: &[bf16]| x.iter().map(|x| x.to_f32()).collect::<Vec<_>>();
        let frozen = by_library(MatRef::new(&wide(&a), m, k), MatRef::new(&wide(&b), k, n));
        let path = by_library(MatRef::new(&down, m, rank), MatRef::new(&up, rank, n));
        let want: Vec<f32> = frozen.iter().zip(&path).map(|(x, y)| x + y).collect();
        let terms = [
            Term::new(MatRef::new(&a, m, k), MatRef::new(&b, k, n)),
            Term::precise(MatRef::new(&down, m, rank), MatRef::new(&up, rank, n)),
        ];
        for isa in testable().filter(|isa| isa.fits(Storage::Bf16)) {
            let mut exact = vec![0.0; m * n];
            sum_of_products(isa, Parallelism::OneThread, MatMut::new(&mut exact, m, n), Store::Overwrite, &terms);
            assert!(distance(&exact, &want) < 1e-5, "{isa:?}, {k}: {}", distance(&exact, &want));
            let mut rounded = vec![bf16::NAN; m * n];
            sum_of_products(isa, Parallelism::OneThread, MatMut::new(&mut rounded, m, n), Store::Overwrite, &terms);
            assert!(rounded.iter().zip(&exact).all(|(x, y)| *x == bf16::from_f32(*y)), "{isa:?}, {k}");
        }
    }
}

/// A layer with bf16 weights and its f32 low-rank path in one sum: the bits are those of converted weights.
#[test]
fn bf16_weights_beside_a_low_rank_path() {
    let mut source = Source::new(7);
    let (m, n) = (200, 210);
    for (k, rank) in [(600, 16), (1300, 40)] {
        let [x, w, down, up] = [m * k, k * n, m * rank, rank * n].map(|len| source.floats(len, 1.0));
        let narrow: Vec<bf16> = w.into_iter().map(bf16::from_f32).collect();
        let wide: Vec<f32> = narrow.iter().map(|w| w.to_f32()).collect();
        let low_rank = Term::precise(MatRef::new(&down, m, rank), MatRef::new(&up, rank, n));
        for isa in for_f32() {
            let bits = |weight: Factor<'_>| -> Vec<u32> {
                let mut y = vec![f32::NAN; m * n];
                let terms = [Term::new(MatRef::new(&x, m, k), weight), low_rank];
                sum_of_products(isa, Parallelism::OneThread, MatMut::new(&mut y, m, n), Store::Overwrite, &terms);
                y.into_iter().map(f32::to_bits).collect()
            };
            assert!(bits(MatRef::new(&narrow, k, n).into()) == bits(MatRef::new(&wide, k, n).into()), "{isa:?}, {k}");
        }
    }
}

#[test]
fn pieces_tile_the_result() {
    let shapes = [(1, 1, 2), (1000, 576, 2), (1000, 16, 3), (3, 192, 4), (1, 49_152, 2), (7, 33, 16)];
    for (isa, (rows, cols, threads)) in Isa::ALL.into_iter().flat_map(|isa| shapes.map(|shape| (isa, shape))) {
        let mut seen = vec![0; rows * cols];
        let pieces = pieces(isa, rows, cols, threads);
        assert!(pieces.len() <= threads);
        for (piece_rows, piece_cols) in pieces {
            piece_rows.for_each(|row| seen[row * cols..][piece_cols.clone()].iter_mut().for_each(|count| *count += 1));
        }
        assert!(seen.iter().all(|&count| count == 1), "{rows} x {cols} among {threads}, {isa:?}");
    }
}

/// A thread packs only its own columns: the gradient of an adapter's factor has few rows.
#[test]
fn many_threads_share_thin_products_by_columns() {
    assert_eq!(pieces(Isa::Avx512, 16, 576, 16).len(), 16);
    assert!(pieces(Isa::Avx512, 16, 576, 16).iter().all(|(rows, _)| *rows == (0..16)));
    assert!(pieces(Isa::Avx512, 1024, 16, 8).iter().all(|(_, cols)| *cols == (0..16)));
}

#[test]
fn chunks_are_even_and_never_too_long() {
    for most in [SHALLOW, DEPTH, 2 * DEEP] {
        for depth in 1..5000 {
            let length = chunk(depth, most);
            assert!(length <= most && depth.div_ceil(length) == depth.div_ceil(most));
        }
    }
    assert_eq!([576, 1536, 49_152].map(|depth| chunk(depth, DEPTH)), [576, 512, 576]);
}
