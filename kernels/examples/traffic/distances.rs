//! Distances at the output head. Their kernels read a row of logits again after each sum over it.

use crate::case::{Case, Kernel, Size, matrix, noise};
use ballast_kernels::cuda::{CudaBackend, Storage};
use ballast_kernels::{Buffers, DistanceOps, Divergence, Emd, FrozenWeights, Head};

const HIDDEN: usize = 128;

pub(crate) fn cases(size: Size, storage: Storage) -> Vec<Case> {
    let (rows, vocab) = (size.rows, size.vocabularies[0]);
    let norms = vocab * size_of::<f32>();
    let (logits, written, hidden) = (rows * norms, rows * vocab * storage.bytes(), rows * HIDDEN * storage.bytes());
    let kernel = |name, floor| Kernel::typed(name, storage, floor);
    let layer = move |b: &CudaBackend| b.pack_linear(noise(vocab * HIDDEN), vocab, HIDDEN, None);
    let states = move |b: &CudaBackend| matrix(b, rows, HIDDEN);
    let divergence = |operation, kind, softcap, kernels| {
        Case::new(operation, &[rows, vocab], kernels, move |b| {
            let head = Head { weight: &layer(b)?, softcap };
            b.linear_divergence(&states(b)?, &states(b)?, head, kind, &mut b.reals(rows)?, &mut states(b)?)
        })
    };
    let emd = |operation, kind, directions| {
        let kernels = vec![
            kernel("invert_norms", vocab * HIDDEN * storage.bytes() + norms),
            directions,
            kernel("emd", 2 * logits + norms + written).tiled(7 * logits + written),
        ];
        Case::new(operation, &[rows, vocab], kernels, move |b| {
            let targets = b.upload_indices(&(0..rows as u32).collect::<Vec<_>>())?;
            b.linear_emd(&states(b)?, Head::uncapped(&layer(b)?), &targets, kind, &mut b.reals(rows)?, &mut states(b)?)
        })
    };
    let mse = vec![kernel("subtract", 3 * hidden), kernel("mean_square", logits + written)];
    let capped = vec![Kernel::plain("softcap", 4 * logits), kernel("mean_square", 2 * logits + written)];
    let kl = vec![kernel("kl_divergence", 2 * logits + written).tiled(4 * logits + written)];
    let residuals = kernel("emd_residuals", logits + norms + written).tiled(3 * logits + written);
    vec![
        divergence("linear_divergence, MSE", Divergence::Mse, None, mse),
        divergence("linear_divergence, MSE with a softcap", Divergence::Mse, Some(30.0), capped),
        divergence("linear_divergence, KL", Divergence::Kl, None, kl),
        emd("linear_emd, lower bound", Emd::LowerBound, residuals),
        emd("linear_emd, exact", Emd::Exact, kernel("gather_rows", 2 * hidden + 4 * rows)),
    ]
}
