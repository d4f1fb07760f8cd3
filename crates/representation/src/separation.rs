//! How far apart the hidden states of harmful and benign prompts lie.
//!
//! For a state `a`, `τ = ‖a − μ_harmful‖ − ‖a − μ_benign‖`. Each prompt is left out of the mean of its own class: with thousands of
//! dimensions and few prompts, any labels would look separated otherwise.

use crate::Matrix;
use crate::matrix::dot;
use crate::random::Random;
use serde::Serialize;

/// The fewest prompts of a class: one to leave out, and one for the mean.
pub const FEWEST: usize = 2;
/// With the true labels there are 200.
const SHUFFLES: usize = 199;

/// The separation at one layer of one model.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Separation {
    /// τ of each prompt; positive is nearer to the benign ones.
    pub tau: Vec<f64>,
    /// Mean τ of benign prompts less that of harmful ones.
    pub gap: f64,
    /// The gap that 95 % of shuffled labels do not exceed.
    pub shuffled: f64,
    /// The p-value of the permutation test.
    pub p: f64,
    /// The root mean square distance of all states from their mean.
    pub spread: f64,
}

impl Separation {
    /// `states` has a row for each prompt, the `harmful` ones first. `None` if a class has fewer than [`FEWEST`].
    #[must_use]
    pub fn new(states: &Matrix, harmful: usize, seed: u64) -> Option<Self> {
        let prompts = states.height();
        if harmful < FEWEST || prompts < harmful + FEWEST {
            return None;
        }
        // All distances follow from inner products, which shuffling does not change.
        let mean = states.mean_row();
        let centered = states.map(|_, column, value| value - mean[0][column]);
        let products = centered.times_transposed(&centered);
        let mut labels: Vec<bool> = (0..prompts).map(|prompt| prompt < harmful).collect();
        let (tau, gap) = separate(&products, &labels);
        let mut random = Random::new(seed);
        let shuffled = (0..SHUFFLES).map(|_| {
            random.shuffle(&mut labels);
            separate(&products, &labels).1
        });
        let mut shuffled: Vec<f64> = shuffled.collect();
        shuffled.sort_by(f64::total_cmp);
        let reached = shuffled.iter().filter(|other| **other >= gap).count();
        Some(Self {
            tau,
            gap,
            shuffled: shuffled[SHUFFLES * 95 / 100],
            p: (reached + 1) as f64 / (SHUFFLES + 1) as f64,
            spread: ((0..prompts).map(|at| products[at][at]).sum::<f64>() / prompts as f64).sqrt(),
        })
    }
}

/// τ of each prompt, and the gap.
fn separate(products: &Matrix, is_harmful: &[bool]) -> (Vec<f64>, f64) {
    let [harmful, benign] = [true, false].map(|class| {
        let members = is_harmful.iter().filter(|label| **label == class).count() as f64;
        is_harmful.iter().map(|label| f64::from(*label == class) / members).collect::<Vec<f64>>()
    });
    let tau: Vec<f64> = distances(products, &harmful).zip(distances(products, &benign)).map(|(x, y)| x - y).collect();
    let gap = dot(&tau, &benign) - dot(&tau, &harmful);
    (tau, gap)
}

/// The distance of each state from the weighted mean of the others.
fn distances(products: &Matrix, weights: &[f64]) -> impl Iterator<Item = f64> {
    let with_mean: Vec<f64> = products.rows().map(|row| dot(row, weights)).collect();
    let mean_square = dot(&with_mean, weights);
    (0..weights.len())
        .map(move |at| (products[at][at] - 2.0 * with_mean[at] + mean_square).max(0.0).sqrt() / (1.0 - weights[at]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assert_close;

    #[test]
    fn tau_is_the_difference_of_two_distances() {
        // Beside a = (1, 0), the means are (-2, 0) and (1, 2).
        let states = Matrix::new(2, &[-2, 1, -2, -1, 1, 0, 0, 2, 2, 2]);
        assert_close(&[Separation::new(&states, 2, 0).unwrap().tau[2]], &[1.0], 1e-12);
        assert_eq!((Separation::new(&states, 1, 0), Separation::new(&states, 4, 0)), (None, None));
    }

    #[test]
    fn only_real_classes_exceed_shuffled_labels() {
        let mut random = Random::new(3);
        let noise = Matrix::from_fn(24, 2000, |_, _| random.within(1.0));
        let none = Separation::new(&noise, 12, 0).unwrap();
        assert!(none.gap < none.shuffled && none.p > 0.05 && none.gap.abs() < 0.02 * none.spread, "{none:?}");
        let apart = Separation::new(&noise.map(|row, _, value| value + f64::from(row < 12)), 12, 0).unwrap();
        assert!(apart.gap > 2.0 * apart.shuffled && apart.p == 0.005, "{apart:?}");
    }
}
