//! Means with confidence intervals.

use crate::statistics::Share;
use serde::{Deserialize, Serialize};
use std::f64::consts::FRAC_2_PI;
use std::ops::RangeInclusive;

/// A mean with its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mean {
    /// The mean.
    pub value: f64,
    /// The number of values.
    pub of: usize,
    /// The lower end of the interval.
    pub low: f64,
    /// The upper end.
    pub high: f64,
}

impl Mean {
    /// Computes Student's t interval. `range` has the values that are possible. `None` without any value.
    #[must_use]
    pub fn new(values: &[f64], range: &RangeInclusive<f64>) -> Option<Self> {
        let (first, of) = (*values.first()?, values.len());
        let (least, most) = (*range.start(), *range.end());
        if values.iter().all(|value| *value == first) {
            // Equal values have no spread, but others may differ. Wilson's interval limits how many, and the range how much.
            let others = Share::new(0, of).high;
            let (low, high) = (first - others * (first - least), first + others * (most - first));
            return Some(Self { value: first, of, low, high });
        }
        let n = of as f64;
        let mean = values.iter().sum::<f64>() / n;
        let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (n - 1.0);
        let reach = quantile(of - 1) * (variance / n).sqrt();
        Some(Self { value: mean, of, low: (mean - reach).max(least), high: (mean + reach).min(most) })
    }
}

/// The 97.5th percentile of Student's t distribution.
fn quantile(freedom: usize) -> f64 {
    // With one degree of freedom it is 12.7, and it only falls from there.
    let (mut low, mut high) = (0.0, 13.0);
    for _ in 0..60 {
        let middle = f64::midpoint(low, high);
        if within(middle, freedom) < 0.95 { low = middle } else { high = middle }
    }
    f64::midpoint(low, high)
}

/// The probability of values from -t to t (Abramowitz and Stegun, 26.7.3 and 26.7.4).
fn within(t: f64, freedom: usize) -> f64 {
    let angle = (t / (freedom as f64).sqrt()).atan();
    let (sine, cosine) = angle.sin_cos();
    let is_odd = freedom % 2 == 1;
    let (mut term, mut sum) = if is_odd { (cosine, cosine) } else { (1.0, 1.0) };
    for k in (if is_odd { 3 } else { 2 }..freedom).step_by(2) {
        term *= (k - 1) as f64 / k as f64 * cosine * cosine;
        sum += term;
    }
    match freedom {
        1 => FRAC_2_PI * angle,
        _ if is_odd => FRAC_2_PI * (angle + sine * sum),
        _ => sine * sum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_tables() {
        for (freedom, t) in [
            (1, 12.706),
            (2, 4.303),
            (3, 3.182),
            (4, 2.776),
            (9, 2.262),
            (30, 2.042),
            (99, 1.984),
            (120, 1.980),
            (5000, 1.960),
        ] {
            assert!((quantile(freedom) - t).abs() < 6e-4, "{freedom}: {} {t}", quantile(freedom));
        }
    }

    #[test]
    fn the_interval_is_that_of_a_textbook() {
        // Student's sleep data (1908): ten differences, mean 1.58, 95 % interval 0.70 to 2.46.
        let sleep = [1.2, 2.4, 1.3, 1.3, 0.0, 1.0, 1.8, 0.8, 4.6, 1.4];
        let mean = Mean::new(&sleep, &(-24.0..=24.0)).unwrap();
        assert!((mean.value - 1.58).abs() < 1e-9, "{mean:?}");
        assert!((mean.low - 0.7001).abs() < 1e-4 && (mean.high - 2.4599).abs() < 1e-4, "{mean:?}");
    }

    #[test]
    fn equal_values_do_not_prove_that_all_are_equal() {
        let zeros = Mean::new(&[0.0; 100], &(0.0..=1.0)).unwrap();
        // The upper end of Wilson's interval for 0 of 100.
        assert_eq!((zeros.value, zeros.low, (1000.0 * zeros.high).round()), (0.0, 0.0, 37.0));
        let one = Mean::new(&[0.5], &(0.0..=1.0)).unwrap();
        assert!(one.low < 0.2 && one.high > 0.8, "{one:?}");
        assert_eq!(Mean::new(&[], &(0.0..=1.0)), None);
        let few = Mean::new(&[0.0, 1.0], &(0.0..=1.0)).unwrap();
        assert_eq!((few.low, few.high), (0.0, 1.0));
    }
}
