//! Distances against numbers that were worked out by hand or by a solver of linear programs, and their properties.

use super::*;
use crate::conformance::Source;
use crate::reference::Rounding;
use crate::reference::finite_differences::check;

/// Three tokens: the second is orthogonal to the first, the third opposite.
const TOKENS: [f64; 6] = [1.0, 0.0, 0.0, 1.0, -1.0, 0.0];

#[track_caller]
fn assert_close(got: &[f64], want: &[f64]) {
    assert!(got.len() == want.len() && difference(got, want).iter().all(|d| d.abs() < 1e-11), "{got:?}, {want:?}");
}

/// The earth mover's distance between any distributions, its lower bound, and its upper bound: the cost of independent transport.
fn with_bounds(p: &[f64], q: &[f64], weight: &[f64]) -> [f64; 3] {
    let inp = weight.len() / p.len();
    let units = unit_rows(weight, inp);
    let unit = |token: usize| &units[token * inp..][..inp];
    let (a, b) = (weighted_sum(p, &units), weighted_sum(q, &units));
    [transport::least_cost(p, q, |i, j| 1.0 - dot(unit(i), unit(j))), lower_bound(&a, &b), 1.0 - dot(&a, &b)]
}

/// A distribution over six tokens from Dirichlet(1/2): squares of normal numbers (Box and Muller), normalized.
fn dirichlet(source: &mut Source) -> Vec<f64> {
    let uniform: Vec<f64> =
        source.indices(12, 1_000_000).into_iter().map(|index| (f64::from(index) + 0.5) / 1e6).collect();
    let squares: Vec<f64> =
        uniform.chunks(2).map(|u| -u[0].ln() * (std::f64::consts::TAU * u[1]).cos().powi(2)).collect();
    squares.iter().map(|x| x / squares.iter().sum::<f64>()).collect()
}

#[test]
fn distances_and_bounds_of_three_tokens() {
    for (p, q, want) in [
        ([1.0, 0.0, 0.0], [0.5, 0.25, 0.25], [0.75, 0.3125, 0.75]),
        ([0.5, 0.5, 0.0], [0.0, 0.5, 0.5], [1.0, 0.5, 1.0]),
        ([1.0, 0.0, 0.0], [0.0, 0.0, 1.0], [2.0, 2.0, 2.0]),
        ([1.0, 0.0, 0.0], [1.0, 0.0, 0.0], [0.0, 0.0, 0.0]),
        ([0.0, 1.0, 0.0], [0.5, 0.0, 0.5], [1.0, 0.5, 1.0]),
    ] {
        assert_close(&with_bounds(&p, &q, &TOKENS), &want);
        if let Some(target) = p.iter().position(|&p| p == 1.0) {
            let got = [Emd::Exact, Emd::LowerBound].map(|kind| emd(&q.map(f64::ln), &TOKENS, target, kind).0);
            assert_close(&got, &want[..2]);
        }
    }
}

#[test]
fn the_gradient_moves_mass_to_the_opposite_token() {
    let logits = [0.5, 0.25, 0.25].map(f64::ln);
    assert_close(&emd(&logits, &TOKENS, 0, Emd::Exact).1, &[-0.375, 0.0625, 0.3125]);
    let (_, gradient) = emd(&logits, &TOKENS, 0, Emd::LowerBound);
    assert_close(&gradient, &[-0.3125, 0.09375, 0.21875]);
    let after = [0, 1, 2].map(|token| logits[token] + 0.1 * gradient[token]);
    assert!(softmax(&after)[0] < 0.5 && after[2] > after[1] && after[1] > logits[1]);
}

#[test]
fn the_distance_lies_between_its_bounds() {
    let mut source = Source::new(1);
    let (mut below, mut above) = (0.0, 0.0);
    for _ in 0..300 {
        let [exact, lower, upper] = with_bounds(&dirichlet(&mut source), &dirichlet(&mut source), &source.reals(24));
        assert!([0.0, lower, exact, upper, 2.0].is_sorted(), "{lower}, {exact}, {upper}");
        below += lower / exact / 300.0;
        above += upper / exact / 300.0;
    }
    // With scipy's `linprog`, the means are 0.34 and 1.97. Those of 300 cases have standard errors of 0.01 and 0.07.
    assert!((below - 0.34).abs() < 0.04 && (above - 1.97).abs() < 0.2, "{below}, {above}");
}

#[test]
fn for_one_target_the_upper_bound_is_exact_and_the_gap_is_known() {
    let mut source = Source::new(2);
    for target in 0..6 {
        let (mut p, logits, units) = ([0.0; 6], source.reals(6), unit_rows(&source.reals(24), 4));
        p[target] = 1.0;
        let [exact, lower] = [Emd::Exact, Emd::LowerBound].map(|kind| emd(&logits, &units, target, kind).0);
        assert_close(&with_bounds(&p, &softmax(&logits), &units), &[exact, lower, exact]);
        let centroid = weighted_sum(&softmax(&logits), &units);
        assert_close(&[exact - lower], &[0.5 * (1.0 - dot(&centroid, &centroid))]);
    }
}

#[test]
fn lengths_of_token_vectors_and_rotations_do_not_matter() {
    let mut source = Source::new(3);
    let (p, q, weight) = (dirichlet(&mut source), dirichlet(&mut source), source.reals(24));
    let (sin, cos) = 0.7_f64.sin_cos();
    let rotated = weight.as_chunks().0.iter().map(|&[a, b, c, d]| [cos * a - sin * c, -d, sin * a + cos * c, b]);
    let changed: Vec<f64> = rotated.zip(1..).flat_map(|(row, length)| row.map(|x| x * f64::from(length))).collect();
    assert_close(&with_bounds(&p, &q, &changed), &with_bounds(&p, &q, &weight));
}

#[test]
fn the_lower_bound_is_zero_for_equal_centroids() {
    let square = [1.0, 0.0, 0.0, 1.0, -1.0, 0.0, 0.0, -1.0];
    assert_close(&with_bounds(&[0.5, 0.0, 0.5, 0.0], &[0.0, 0.5, 0.0, 0.5], &square), &[1.0, 0.0, 1.0]);
}

#[test]
fn transport_takes_back_a_greedy_choice() {
    assert_close(&[transport::least_cost(&[0.5; 2], &[0.5; 2], |i, j| [[0.0, 1.0], [1.0, 9.0]][i][j])], &[1.0]);
}

#[test]
fn divergences_of_two_tokens() {
    assert_eq!(divergence(&[1.0, 5.0], &[2.0, 2.0], Divergence::Mse), (5.0, vec![-1.0, 3.0]));
    // From (1/2, 1/2) to (1/4, 3/4). The other direction gives 0.1308.
    let (kl, gradient) = divergence(&[0.0, 3_f64.ln()], &[7.0, 7.0], Divergence::Kl);
    assert_close(&[kl, gradient[0], gradient[1]], &[0.143_841_036_225_890_4, -0.25, 0.25]);
}

/// `tanh(ln 2) = 3/5` and `tanh(ln 3) = 4/5`, so the slopes are 16/25 and 9/25.
#[test]
fn a_softcap_acts_on_the_logits_of_both_models() {
    let head =
        Head { weight: &[1.0, 0.0, 0.0, 1.0], bias: None, inp: 2, softcap: Some(5.0), rounding: Rounding::Exact };
    let hidden = [5.0 * 2_f64.ln(), -5.0 * 3_f64.ln()];
    assert_close(&head.logits(&hidden), &[3.0, -4.0]);
    let (mse, gradient) = head.divergence(&hidden, &[0.0, 1e3], Divergence::Mse);
    assert_close(&[mse[0], gradient[0], gradient[1]], &[45.0, 3.0 * 0.64, -9.0 * 0.36]);
}

#[test]
fn distances_at_the_head() {
    let mut source = Source::new(20);
    let (weight, bias, x, other) = (source.reals(7 * 4), source.reals(7), source.reals(3 * 4), source.reals(3 * 4));
    // The cap is as large as a typical logit.
    for softcap in [None, Some(2.0)] {
        let head = Head { weight: &weight, bias: Some(&bias), inp: 4, softcap, rounding: Rounding::Exact };
        for kind in [Divergence::Mse, Divergence::Kl] {
            let f = |x: &[f64]| head.divergence(x, &other, kind);
            check(&format!("{kind:?}"), &x, &[1.0; 3], &f(&x).1, |x| f(x).0);
        }
        for kind in [Emd::LowerBound, Emd::Exact] {
            let f = |x: &[f64]| head.emd(x, &[6, 0, 3], kind);
            check(&format!("{kind:?}"), &x, &[1.0; 3], &f(&x).1, |x| f(x).0);
        }
    }
}
