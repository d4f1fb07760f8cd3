//! Tests a gradient of the reference against central differences of its forward function, in f64.

/// Compares `gradient` with the central differences of `sum(d_out * f(x))` in every element of `x`.
pub(super) fn check(what: &str, x: &[f64], d_out: &[f64], gradient: &[f64], f: impl Fn(&[f64]) -> Vec<f64>) {
    assert_eq!(x.len(), gradient.len(), "{what}");
    let loss = |x: &[f64]| -> f64 { f(x).iter().zip(d_out).map(|(y, d)| y * d).sum() };
    let step = 1e-5;
    let mut differences = Vec::new();
    let mut moved = x.to_vec();
    for i in 0..x.len() {
        moved[i] = x[i] + step;
        let above = loss(&moved);
        moved[i] = x[i] - step;
        let below = loss(&moved);
        moved[i] = x[i];
        differences.push((above - below) / (2.0 * step));
    }
    let error: f64 = differences.iter().zip(gradient).map(|(a, b)| (a - b) * (a - b)).sum::<f64>().sqrt();
    let norm: f64 = differences.iter().map(|a| a * a).sum::<f64>().sqrt();
    assert!(norm > 0.0, "{what}: a gradient of zeros proves nothing");
    assert!(error / norm <= 1e-7, "{what}: {:e}", error / norm);
}
