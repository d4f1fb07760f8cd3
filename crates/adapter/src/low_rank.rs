//! A product of two thin matrices.

/// `scaling · B · A`, which is added to the weight of a linear layer.
#[derive(Clone, Debug, PartialEq)]
pub struct LowRank {
    rank: usize,
    scaling: f64,
    /// `[rank, in]`
    a: Vec<f32>,
    /// `[out, rank]`
    b: Vec<f32>,
}

impl LowRank {
    /// `None` when the lengths are no multiples of the rank.
    #[must_use]
    pub fn new(rank: usize, scaling: f64, a: Vec<f32>, b: Vec<f32>) -> Option<Self> {
        let fits = |matrix: &[f32]| rank > 0 && !matrix.is_empty() && matrix.len().is_multiple_of(rank);
        (fits(&a) && fits(&b)).then_some(Self { rank, scaling, a, b })
    }

    /// The rank.
    #[must_use]
    pub fn rank(&self) -> usize {
        self.rank
    }

    /// The factor of the product.
    #[must_use]
    pub fn scaling(&self) -> f64 {
        self.scaling
    }

    /// A, row by row: `[rank, in]`.
    #[must_use]
    pub fn a(&self) -> &[f32] {
        &self.a
    }

    /// B, row by row: `[out, rank]`.
    #[must_use]
    pub fn b(&self) -> &[f32] {
        &self.b
    }

    /// Rows and columns of the product.
    #[must_use]
    pub fn shape(&self) -> [usize; 2] {
        [self.b.len() / self.rank, self.a.len() / self.rank]
    }

    /// The product times a factor.
    pub(crate) fn scaled(&self, factor: f64) -> Self {
        Self { scaling: self.scaling * factor, ..self.clone() }
    }

    /// The same product with another B.
    pub(crate) fn with_b(&self, b: Vec<f32>) -> Self {
        Self { b, ..self.clone() }
    }

    /// The weighted sum of products of one shape, as a product of this rank, which must not be less than their ranks together. Weights and
    /// scalings are multiplied into B, whose values are rounded once. `None` when one becomes infinite.
    pub(crate) fn sum(rank: usize, parts: &[(f64, &Self)]) -> Option<Self> {
        let [outputs, inputs] = parts.first()?.1.shape();
        let mut a: Vec<f32> = parts.iter().flat_map(|(_, part)| part.a.iter().copied()).collect();
        a.resize(rank * inputs, 0.0);
        let mut b = vec![0.0; outputs * rank];
        let mut column = 0;
        for (weight, part) in parts {
            let factor = weight * part.scaling;
            for (to, from) in b.chunks_exact_mut(rank).zip(part.b.chunks_exact(part.rank)) {
                for (to, from) in to[column..column + part.rank].iter_mut().zip(from) {
                    *to = (factor * f64::from(*from)) as f32;
                }
            }
            column += part.rank;
        }
        let is_finite = b.iter().all(|value| value.is_finite());
        if is_finite { Self::new(rank, 1.0, a, b) } else { None }
    }

    /// Adds a row of the product to `out`. `sum` is scratch memory of the same length.
    pub fn add_row(&self, row: usize, sum: &mut [f32], out: &mut [f32]) {
        sum.fill(0.0);
        let factors = self.b.chunks_exact(self.rank).nth(row).unwrap_or_default();
        for (factor, a) in factors.iter().zip(self.a.chunks_exact(sum.len().max(1))) {
            sum.iter_mut().zip(a).for_each(|(sum, a)| *sum += factor * a);
        }
        let scaling = self.scaling as f32;
        out.iter_mut().zip(sum).for_each(|(out, sum)| *out += scaling * *sum);
    }

    /// The whole product.
    #[cfg(test)]
    pub(crate) fn product(&self) -> Vec<f32> {
        let [rows, columns] = self.shape();
        let mut product = vec![0.0; rows * columns];
        let mut scratch = vec![0.0; columns];
        product.chunks_mut(columns).enumerate().for_each(|(row, out)| self.add_row(row, &mut scratch, out));
        product
    }
}
