//! Eigenvalues of small symmetric matrices, by Jacobi's rotations (Golub and Van Loan, section 8.5).

use crate::Matrix;
use crate::matrix::dot;

/// Convergence is quadratic, and takes about ten sweeps.
const MOST_SWEEPS: usize = 50;

/// The eigenvalues, largest first, and a row with the eigenvector of each.
pub(crate) fn eigen(mut matrix: Matrix) -> (Vec<f64>, Matrix) {
    let size = matrix.height();
    let mut vectors = matrix.map(|row, column, _| f64::from(row == column));
    let negligible = f64::EPSILON * dot(matrix.values(), matrix.values()).sqrt();
    for _ in 0..MOST_SWEEPS {
        let mut is_diagonal = true;
        for (p, q) in (0..size).flat_map(|q| (0..q).map(move |p| (p, q))) {
            if matrix[p][q].abs() <= negligible {
                continue;
            }
            is_diagonal = false;
            let ratio = (matrix[q][q] - matrix[p][p]) / (2.0 * matrix[p][q]);
            let tangent = ratio.signum() / (ratio.abs() + (1.0 + ratio * ratio).sqrt());
            let cosine = 1.0 / (1.0 + tangent * tangent).sqrt();
            let rotate = |x: f64, y: f64| (cosine * (x - tangent * y), cosine * (tangent * x + y));
            for k in 0..size {
                (matrix[p][k], matrix[q][k]) = rotate(matrix[p][k], matrix[q][k]);
                (vectors[p][k], vectors[q][k]) = rotate(vectors[p][k], vectors[q][k]);
            }
            for k in 0..size {
                (matrix[k][p], matrix[k][q]) = rotate(matrix[k][p], matrix[k][q]);
            }
        }
        if is_diagonal {
            break;
        }
    }
    let mut order: Vec<usize> = (0..size).collect();
    order.sort_by(|&one, &other| matrix[other][other].total_cmp(&matrix[one][one]));
    (order.iter().map(|&at| matrix[at][at]).collect(), vectors.map(|row, column, _| vectors[order[row]][column]))
}
