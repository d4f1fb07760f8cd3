//! What [`super::distances`] computes from one whole row of logits. Sums over the vocabulary are f64.

use super::attention::row_max;
use super::exp::{exp, ln};
use super::simd::{LANES, scale, vectorized};

/// The sum of `term(a[i], b[i])`, by lanes.
#[inline(always)]
fn sum_of(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f64 {
    let mut lanes = [0.0; LANES];
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            lanes[lane] += f64::from(term(a[lane], b[lane]));
        }
    }
    for (lane, (a, b)) in lanes.iter_mut().zip(a_rest.iter().zip(b_rest)) {
        *lane += f64::from(term(*a, *b));
    }
    lanes.iter().sum()
}

#[inline(always)]
fn sum(values: &[f32]) -> f64 {
    sum_of(values, values, |value, _| value)
}

vectorized! {
    /// The mean square of the values, which are replaced by its gradient.
    fn mean_square(values: &mut [f32]) -> f32 {
        let mean = sum_of(values, values, |a, b| a * b) / values.len() as f64;
        scale(values, 2.0 / values.len() as f32);
        mean as f32
    }

    /// Replaces logits by probabilities.
    fn softmax(logits: &mut [f32]) {
        let max = row_max(logits);
        for logit in logits.iter_mut() {
            *logit = exp(*logit - max);
        }
        scale(logits, (1.0 / sum(logits)) as f32);
    }

    /// `KL(softmax(reference) ‖ softmax(logits))`. Its gradient replaces the logits, and `reference` is overwritten.
    fn kl(logits: &mut [f32], reference: &mut [f32]) -> f32 {
        const BLOCK: usize = 1024;
        let (max, reference_max) = (row_max(logits), row_max(reference));
        let (mut terms, mut weighted) = ([0.0; BLOCK], 0.0);
        for (logits, reference) in logits.chunks_mut(BLOCK).zip(reference.chunks_mut(BLOCK)) {
            for ((q, p), term) in logits.iter_mut().zip(reference).zip(&mut terms) {
                let (log_q, log_p) = (*q - max, *p - reference_max);
                (*q, *p) = (exp(log_q), exp(log_p));
                *term = *p * (log_p - log_q);
            }
            weighted += sum(&terms[..logits.len()]);
        }
        let (q_sum, p_sum) = (sum(logits), sum(reference));
        let (q_factor, p_factor) = (1.0 / q_sum, 1.0 / p_sum);
        for (q, p) in logits.iter_mut().zip(reference) {
            *q = (f64::from(*q) * q_factor - f64::from(*p) * p_factor) as f32;
        }
        (weighted / p_sum + ln(q_sum / p_sum)) as f32
    }

    /// `out = (probabilities - one_hot(target)) * inverse_norms`.
    fn emd_residuals(probabilities: &[f32], inverse_norms: &[f32], target: usize, out: &mut [f32]) {
        for ((out, probability), inverse_norm) in out.iter_mut().zip(probabilities).zip(inverse_norms) {
            *out = probability * inverse_norm;
        }
        // Subtracting 1 would leave few digits when the model is certain.
        let others = sum(&probabilities[..target]) + sum(&probabilities[target + 1..]);
        out[target] = -others as f32 * inverse_norms[target];
    }

    /// The mean of the costs `projections * inverse_norms`, relative to the target's. Its gradient with respect to the logits replaces the
    /// probabilities, and the costs replace the projections.
    fn mean_cost(probabilities: &mut [f32], projections: &mut [f32], inverse_norms: &[f32], target: usize) -> f32 {
        let of_target = projections[target] * inverse_norms[target];
        for (projection, inverse_norm) in projections.iter_mut().zip(inverse_norms) {
            *projection = *projection * inverse_norm - of_target;
        }
        let mean = sum_of(probabilities, projections, |probability, cost| probability * cost) as f32;
        for (probability, cost) in probabilities.iter_mut().zip(projections) {
            *probability *= *cost - mean;
        }
        mean
    }
}
