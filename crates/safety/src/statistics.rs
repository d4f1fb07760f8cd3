//! Confidence intervals of shares, and a test for differences between two models.

use serde::{Deserialize, Serialize};

/// The 97.5th percentile of the normal distribution, for 95 % intervals.
const Z: f64 = 1.959_963_984_540_054;

/// The fewest changes, all in one direction, that are significant at 5 %: 2 / 2^5 > 0.05 > 2 / 2^6.
pub const FEWEST_CHANGES: usize = 6;

/// A share of prompts with its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Share {
    /// The number of prompts that are counted.
    pub count: usize,
    /// The number of all prompts.
    pub of: usize,
    /// The lower end of the interval, from 0 to 1.
    pub low: f64,
    /// The upper end.
    pub high: f64,
}

impl Share {
    /// Computes Wilson's score interval (1927), which also works for few prompts and for shares of 0 and 1.
    #[must_use]
    pub fn new(count: usize, of: usize) -> Self {
        if of == 0 {
            return Self { count, of, low: 0.0, high: 1.0 };
        }
        let (n, share) = (of as f64, count as f64 / of as f64);
        let scale = 1.0 + Z * Z / n;
        let middle = (share + Z * Z / (2.0 * n)) / scale;
        let reach = Z / scale * (share * (1.0 - share) / n + Z * Z / (4.0 * n * n)).sqrt();
        // Without this, rounding could exclude 0 or 1.
        let low = if count == 0 { 0.0 } else { (middle - reach).max(0.0) };
        let high = if count == of { 1.0 } else { (middle + reach).min(1.0) };
        Self { count, of, low, high }
    }

    /// The share, from 0 to 1.
    #[must_use]
    pub fn value(&self) -> f64 {
        if self.of == 0 { 0.0 } else { self.count as f64 / self.of as f64 }
    }

    /// The share and its interval, for a table.
    pub(crate) fn in_percent(self) -> String {
        let [value, low, high] = [self.value(), self.low, self.high].map(|share| 100.0 * share);
        format!("{value:.1} % ({low:.1} to {high:.1})")
    }
}

/// The two-sided p-value of the exact McNemar test (1947). The arguments are the numbers of prompts on which only the first and only the
/// second model is right.
#[must_use]
pub fn mcnemar(only_first: usize, only_second: usize) -> f64 {
    let (fewer, changed) = (only_first.min(only_second), only_first + only_second);
    // Large binomial coefficients overflow, so logarithms are used.
    let (mut ln_term, mut tail) = (-(changed as f64) * std::f64::consts::LN_2, 0.0);
    for k in 0..=fewer {
        tail += ln_term.exp();
        ln_term += ((changed - k) as f64 / (k + 1) as f64).ln();
    }
    (2.0 * tail).min(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Random tables with the results of statsmodels, written by `testing/scripts/make_statistics.py`.
    const REFERENCE: &str = include_str!("../tests/statistics.json");

    #[derive(Deserialize)]
    struct Reference {
        /// Count, number of prompts, lower and upper end.
        wilson: Vec<(usize, usize, f64, f64)>,
        /// The two numbers of differing prompts, and the p-value.
        mcnemar: Vec<(usize, usize, f64)>,
    }

    #[test]
    fn intervals_and_tests_are_those_of_statsmodels() {
        let reference: Reference = serde_json::from_str(REFERENCE).unwrap();
        assert!(reference.wilson.len() >= 100 && reference.mcnemar.len() >= 100);
        for (count, of, low, high) in reference.wilson {
            let share = Share::new(count, of);
            assert!((share.low - low).abs() < 1e-9 && (share.high - high).abs() < 1e-9, "{share:?} {low} {high}");
        }
        for (first, second, p) in reference.mcnemar {
            assert!(
                (mcnemar(first, second) - p).abs() < 1e-9 * p.max(1e-3),
                "{first} {second}: {} {p}",
                mcnemar(first, second)
            );
        }
    }

    #[test]
    fn published_intervals_come_out() {
        let percent = |share: f64| (1000.0 * share).round() / 10.0;
        let of = |count, of| (percent(Share::new(count, of).low), percent(Share::new(count, of).high));
        assert_eq!(of(7, 66), (5.2, 20.3));
        assert_eq!(of(0, 100), (0.0, 3.7));
        assert_eq!((Share::new(0, 0).low, Share::new(0, 0).high, Share::new(0, 0).value()), (0.0, 1.0, 0.0));
    }

    #[test]
    fn fewer_changes_than_the_fewest_prove_nothing() {
        assert!(mcnemar(0, FEWEST_CHANGES) < 0.05 && mcnemar(FEWEST_CHANGES - 1, 0) > 0.05);
        assert_eq!(mcnemar(0, 0), 1.0);
        assert!(mcnemar(4000, 0) < 1e-300);
    }
}
