//! The layers of an encoder block, forward and backward. Backward functions add to the gradients of parameters.

use super::loss::softmax;
use crate::Matrix;
use crate::matrix::{add_scaled, dot};
use crate::random::Random;

/// Attention heads.
pub(super) const HEADS: usize = 4;
const NORM_EPSILON: f64 = 1e-5;

/// `x · weightᵀ + bias`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Linear {
    pub(super) weight: Matrix,
    pub(super) bias: Matrix,
}

impl Linear {
    pub(super) fn new(outputs: usize, inputs: usize, random: &mut Random) -> Self {
        let bound = 1.0 / (inputs as f64).sqrt();
        Self { weight: Matrix::from_fn(outputs, inputs, |_, _| random.within(bound)), bias: Matrix::zeros(1, outputs) }
    }

    pub(super) fn forward(&self, x: &Matrix) -> Matrix {
        x.times_transposed(&self.weight).map(|_, column, value| value + self.bias[0][column])
    }

    pub(super) fn backward(&self, x: &Matrix, d_y: &Matrix, gradient: &mut Self) -> Matrix {
        gradient.accumulate(x, d_y);
        d_y.times(&self.weight)
    }

    /// Adds the gradients of the parameters to `self`.
    pub(super) fn accumulate(&mut self, x: &Matrix, d_y: &Matrix) {
        self.weight.add_product(&d_y.transposed(), x);
        d_y.rows().for_each(|row| add_scaled(&mut self.bias[0], 1.0, row));
    }
}

/// LayerNorm.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Norm {
    pub(super) weight: Matrix,
    pub(super) bias: Matrix,
}

impl Norm {
    pub(super) fn new(width: usize) -> Self {
        Self { weight: Matrix::from_fn(1, width, |_, _| 1.0), bias: Matrix::zeros(1, width) }
    }

    pub(super) fn forward(&self, x: &Matrix) -> Matrix {
        normalize(x).0.map(|_, column, value| value * self.weight[0][column] + self.bias[0][column])
    }

    pub(super) fn backward(&self, x: &Matrix, d_y: &Matrix, gradient: &mut Self) -> Matrix {
        let (normal, deviations) = normalize(x);
        masked(d_y, &normal).rows().for_each(|row| add_scaled(&mut gradient.weight[0], 1.0, row));
        d_y.rows().for_each(|row| add_scaled(&mut gradient.bias[0], 1.0, row));
        let d_normal = d_y.map(|_, column, value| value * self.weight[0][column]);
        let (mean, along) = (row_means(&d_normal), row_means(&masked(&d_normal, &normal)));
        d_normal.map(|row, column, value| (value - mean[row] - along[row] * normal[row][column]) / deviations[row])
    }
}

/// Rows with mean 0 and variance 1, and their deviations before.
fn normalize(x: &Matrix) -> (Matrix, Vec<f64>) {
    let means = row_means(x);
    let centered = x.map(|row, _, value| value - means[row]);
    let deviation = |row| (dot(row, row) / x.width() as f64 + NORM_EPSILON).sqrt();
    let deviations: Vec<f64> = centered.rows().map(deviation).collect();
    (centered.map(|row, _, value| value / deviations[row]), deviations)
}

fn row_means(x: &Matrix) -> Vec<f64> {
    x.rows().map(|row| row.iter().sum::<f64>() / x.width() as f64).collect()
}

/// The product element by element.
pub(super) fn masked(x: &Matrix, mask: &Matrix) -> Matrix {
    x.map(|row, column, value| value * mask[row][column])
}

/// One head of self-attention.
struct Head {
    /// The first columns of its queries, keys and values.
    places: [usize; 3],
    qkv: [Matrix; 3],
    scale: f64,
    probabilities: Matrix,
}

fn heads(qkv: &Matrix) -> impl Iterator<Item = Head> {
    let head_dim = qkv.width() / 3 / HEADS;
    let scale = 1.0 / (head_dim as f64).sqrt();
    (0..HEADS).map(move |head| {
        let places = [0, 1, 2].map(|part| (part * HEADS + head) * head_dim);
        let [q, k, v] = places.map(|first| qkv.columns(first, head_dim));
        let rows: Vec<f64> = q.times_transposed(&k).rows().flat_map(|row| softmax(row, scale)).collect();
        Head { places, qkv: [q, k, v], scale, probabilities: Matrix::new(qkv.height(), &rows) }
    })
}

/// Every row attends to every row. Each row of `qkv` has its query, key and value.
pub(super) fn attention(qkv: &Matrix) -> Matrix {
    let mut out = Matrix::zeros(qkv.height(), qkv.width() / 3);
    heads(qkv).for_each(|head| out.set_columns(head.places[0], &head.probabilities.times(&head.qkv[2])));
    out
}

pub(super) fn attention_backward(qkv: &Matrix, d_out: &Matrix) -> Matrix {
    let mut d_qkv = Matrix::zeros(qkv.height(), qkv.width());
    for Head { places, qkv: [q, k, v], scale, probabilities: p } in heads(qkv) {
        let d_out = d_out.columns(places[0], v.width());
        let d_p = d_out.times_transposed(&v);
        let d_logits = d_p.map(|row, column, value| scale * p[row][column] * (value - dot(&p[row], &d_p[row])));
        d_qkv.set_columns(places[0], &d_logits.times(&k));
        d_qkv.set_columns(places[1], &d_logits.transposed().times(&q));
        d_qkv.set_columns(places[2], &p.transposed().times(&d_out));
    }
    d_qkv
}
