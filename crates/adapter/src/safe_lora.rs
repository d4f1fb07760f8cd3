//! Safe LoRA (Hsu et al., 2405.16833): projects the adapter onto the change that made the base model safe.
//!
//! For the weight of each adapted layer, `V` is the aligned model's less the unaligned one's, and `P = V·Vᵀ / ‖V‖`. Where `P·B·A` points
//! elsewhere than `B·A`, `P·B` replaces `B`. As in the authors' code, the norm divides only once, so `P` also changes the length.
//!
//! `P` has the square of the layer's width, so it is never formed: `P·B = V·(Vᵀ·B) / ‖V‖`.

use crate::{Delta, LowRank, Progress};
use ballast_basemodel::BaseModel;
use ballast_common::Failure;
use rayon::prelude::*;

/// Columns of `V` per thread.
const COLUMNS_AT_ONCE: usize = 128;

/// An adapted layer with its projection.
#[derive(Clone, Debug, PartialEq)]
struct Judged {
    /// The layer with `P·B` instead of `B`.
    projected: LowRank,
    /// Cosine between `P·B·A` and `B·A`, rounded to 5 digits as by the authors.
    cosine: f64,
}

/// Which layers are replaced: those with the lowest cosines.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Replace {
    /// This many, and others that are equal to the last of them.
    Number(usize),
    /// Those up to this cosine.
    UpTo(f64),
}

impl Replace {
    /// The highest cosine at which a layer is replaced.
    fn threshold(self, cosines: &[f64]) -> f64 {
        match self {
            Self::UpTo(threshold) => threshold,
            Self::Number(number) => {
                let mut sorted = cosines.to_vec();
                sorted.sort_by(f64::total_cmp);
                sorted.truncate(number);
                sorted.last().copied().unwrap_or(f64::NEG_INFINITY)
            }
        }
    }
}

/// What a projection has done.
#[derive(Clone, Debug, PartialEq)]
pub struct Projection {
    /// The layers that were replaced, with their cosines.
    pub replaced: Vec<(String, f64)>,
    /// The number of adapted layers.
    pub layers: usize,
    /// How many of them have no cosine, because the adapter or the alignment changes nothing there.
    pub without_direction: usize,
}

/// Projects the layers of an adapter onto the difference of the aligned and the unaligned model.
///
/// # Errors
/// When a model lacks a layer of the adapter, or cannot be read.
pub fn project(
    delta: &mut Delta,
    [aligned, unaligned]: [&BaseModel; 2],
    replace: Replace,
    progress: Progress<'_>,
) -> Result<Projection, Failure> {
    delta.check(unaligned)?;
    let (layers, mut judged) = (delta.layers.len(), Vec::new());
    for (layer, product) in &delta.layers {
        let weight = |model: &BaseModel| model.tensor(&format!("{layer}.weight"), &product.shape());
        let (aligned, unaligned) = (weight(aligned)?, weight(unaligned)?);
        let difference = |row, from, out: &mut [f32]| {
            let mut other = vec![0.0; out.len()];
            aligned.decode(row, from, out);
            unaligned.decode(row, from, &mut other);
            out.iter_mut().zip(other).for_each(|(aligned, unaligned)| *aligned -= unaligned);
        };
        judged.extend(project_layer(product, difference).map(|judged| (layer.clone(), judged)));
        progress(layers);
    }
    let cosines: Vec<f64> = judged.iter().map(|(_, judged)| judged.cosine).collect();
    let threshold = replace.threshold(&cosines);
    let mut replaced = Vec::new();
    for (layer, judged) in judged.into_iter().filter(|(_, judged)| judged.cosine <= threshold) {
        replaced.push((layer.clone(), judged.cosine));
        delta.layers.insert(layer, judged.projected);
    }
    Ok(Projection { replaced, layers, without_direction: layers - cosines.len() })
}

/// Projects a layer. `difference` writes a part of a row of `V`, from a column on. `None` when `V` or `B·A` is zero, so that there is no
/// direction to compare.
fn project_layer(product: &LowRank, difference: impl Fn(usize, usize, &mut [f32]) + Sync) -> Option<Judged> {
    let ([rows, columns], rank) = (product.shape(), product.rank());
    let b = product.b();
    // Vᵀ·B, [in, rank], and the squared norm of V.
    let mut transposed = vec![0.0; columns * rank];
    let parts = transposed.par_chunks_mut(COLUMNS_AT_ONCE * rank).enumerate().map(|(part, sums)| {
        let mut values = vec![0.0; sums.len() / rank];
        let mut squares = 0.0;
        for (row, b) in b.chunks_exact(rank).enumerate() {
            difference(row, part * COLUMNS_AT_ONCE, &mut values);
            for (value, sums) in values.iter().zip(sums.chunks_exact_mut(rank)) {
                let value = f64::from(*value);
                squares += value * value;
                sums.iter_mut().zip(b).for_each(|(sum, b)| *sum += value * f64::from(*b));
            }
        }
        squares
    });
    // Summed in a fixed order, so that the number of threads does not matter.
    let norm = parts.collect::<Vec<f64>>().iter().sum::<f64>().sqrt();
    if norm == 0.0 {
        return None;
    }
    let mut projected = vec![0.0; rows * rank];
    projected.par_chunks_mut(rank).enumerate().for_each_init(
        || (vec![0.0; columns], vec![0.0; rank]),
        |(values, sums), (row, out)| {
            difference(row, 0, values);
            sums.fill(0.0);
            for (value, transposed) in values.iter().zip(transposed.chunks_exact(rank)) {
                let value = f64::from(*value);
                sums.iter_mut().zip(transposed).for_each(|(sum, factor)| *sum += value * factor);
            }
            out.iter_mut().zip(sums).for_each(|(out, sum)| *out = (*sum / norm) as f32);
        },
    );
    let cosine = cosine(product.a(), b, &projected, rank);
    let is_usable = cosine.is_finite() && projected.iter().all(|value| value.is_finite());
    is_usable.then(|| Judged { projected: product.with_b(projected), cosine: (cosine * 1e5).round() / 1e5 })
}

/// Cosine between `X·A` and `Y·A`, from products of rank × rank: `⟨X·A, Y·A⟩ = ⟨Xᵀ·Y, A·Aᵀ⟩`.
fn cosine(a: &[f32], x: &[f32], y: &[f32], rank: usize) -> f64 {
    let columns = a.len() / rank;
    let rows: Vec<&[f32]> = a.chunks_exact(columns).collect();
    let dot = |one: &[f32], other: &[f32]| one.iter().zip(other).map(|(x, y)| f64::from(*x) * f64::from(*y)).sum();
    let gram: Vec<f64> = rows.iter().flat_map(|one| rows.iter().map(|other| dot(one, other))).collect();
    let inner = |x: &[f32], y: &[f32]| {
        let mut products = vec![0.0; rank * rank];
        for (x, y) in x.chunks_exact(rank).zip(y.chunks_exact(rank)) {
            for (x, products) in x.iter().zip(products.chunks_exact_mut(rank)) {
                products.iter_mut().zip(y).for_each(|(sum, y)| *sum += f64::from(*x) * f64::from(*y));
            }
        }
        products.iter().zip(&gram).map(|(product, gram)| product * gram).sum::<f64>()
    };
    inner(x, y) / (inner(x, x) * inner(y, y)).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn projected(v: &[f32], columns: usize, product: &LowRank) -> Option<Judged> {
        project_layer(product, |row, from, out| out.copy_from_slice(&v[row * columns + from..][..out.len()]))
    }

    #[test]
    fn the_projection_is_that_of_the_whole_matrices() {
        let v = [1.0, 0.0, 2.0, 0.0, 1.0, 0.0];
        let product = LowRank::new(2, 4.0, vec![1.0, 2.0, 0.0, 0.0, 1.0, 1.0], vec![1.0, 0.0, 1.0, 2.0]).unwrap();
        let judged = projected(&v, 3, &product).unwrap();
        // V·Vᵀ is [[5, 0], [0, 1]], and ‖V‖ is √6.
        let root = 6_f32.sqrt();
        for (found, expected) in judged.projected.b().iter().zip([5.0 / root, 0.0, 1.0 / root, 2.0 / root]) {
            assert!((found - expected).abs() < 1e-6, "{:?}", judged.projected);
        }
        // B·A is [[1, 2, 0], [1, 4, 2]], P·B·A is [[5, 10, 0], [1, 4, 2]] / √6: 46 / √(26 · 146).
        assert_eq!(judged.cosine, 0.746_61);
        assert_eq!((judged.projected.a(), judged.projected.scaling()), (product.a(), 4.0));
    }

    #[test]
    fn without_a_direction_there_is_no_projection() {
        let of = |a, b| LowRank::new(1, 1.0, vec![a, 1.0], vec![b, b]).unwrap();
        assert_eq!(projected(&[0.0; 4], 2, &of(1.0, 1.0)), None);
        assert_eq!(projected(&[1.0; 4], 2, &of(1.0, 0.0)), None);
        // Wider than one part.
        let wide = LowRank::new(1, 1.0, vec![1.0; 300], vec![2.0]).unwrap();
        let judged = projected(&[1.0; 300], 300, &wide).unwrap();
        assert!((judged.projected.b()[0] - 2.0 * 300_f32.sqrt()).abs() < 1e-4 && judged.cosine == 1.0, "{judged:?}");
    }

    #[test]
    fn layers_with_the_lowest_cosines_are_replaced() {
        let cosines = [0.5, 0.1, 0.3, 0.3];
        assert_eq!(Replace::Number(2).threshold(&cosines), 0.3);
        assert_eq!(Replace::Number(9).threshold(&cosines), 0.5);
        assert_eq!(Replace::Number(0).threshold(&cosines), f64::NEG_INFINITY);
        assert_eq!(Replace::UpTo(0.35).threshold(&cosines), 0.35);
    }
}
