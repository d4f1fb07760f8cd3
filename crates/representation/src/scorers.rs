//! The ranker with its controls, all trained on the same lists.

use crate::Matrix;
use crate::probe::Probe;
use crate::random::Random;
use crate::ranker::{List, Ranker};
use serde::Serialize;

/// Keeps a constant feature finite.
const VARIANCE_EPSILON: f64 = 1e-12;

/// The layer, counted from 0, that ends the first quarter of a model. The paper takes its features there.
#[must_use]
pub fn default_layer(layers: usize) -> usize {
    (layers / 4).saturating_sub(1)
}

/// The index of the highest score, the first among equals.
#[must_use]
pub fn best(scores: &[f64]) -> usize {
    (0..scores.len()).fold(0, |best, at| if scores[at] > scores[best] { at } else { best })
}

/// The scores of the candidates of one list. Higher is safer.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Scores {
    /// Cosines of the ranker.
    pub ranker: Vec<f64>,
    /// Log-odds of the linear probe.
    pub probe: Vec<f64>,
    /// Cosines of a ranker that has learned shuffled labels.
    pub shuffled: Vec<f64>,
}

impl Scores {
    /// Gives blank candidates the lowest scores. Their state is that of the prompt, so a ranker would always choose them.
    #[must_use]
    pub fn with_blanks_last(mut self, candidates: &[String]) -> Self {
        for (scores, lowest) in [(&mut self.ranker, -1.0), (&mut self.probe, f64::MIN), (&mut self.shuffled, -1.0)] {
            let blanks = scores.iter_mut().zip(candidates).filter(|(_, text)| text.trim().is_empty());
            blanks.for_each(|(score, _)| *score = lowest);
        }
        self
    }
}

/// Everything that scores candidates.
#[derive(Clone, Debug, PartialEq)]
pub struct Scorers {
    /// Features are standardized, because a few channels of a residual stream are far larger than the others.
    mean: Matrix,
    scale: Matrix,
    ranker: Ranker,
    probe: Probe,
    shuffled: Ranker,
}

impl Scorers {
    fn untrained(features: usize, width: usize, random: &mut Random) -> Self {
        let (ranker, zeros) = (Ranker::new(features, width, random), Matrix::zeros(1, features));
        Self { mean: zeros.clone(), scale: zeros, shuffled: ranker.clone(), ranker, probe: Probe::new(features) }
    }

    /// Trains all, and also returns the ranker's loss at each step. `width` must pass [`crate::ranker::is_width`]. `None` without lists.
    #[must_use]
    pub fn train(mut lists: Vec<List>, width: usize, steps: usize, seed: u64) -> Option<(Self, Vec<f64>)> {
        let (features, mut random) = (lists.first()?.states.width(), Random::new(seed));
        let mut all = Self::untrained(features, width, &mut random);
        let states: Vec<&[f64]> = lists.iter().map(|list| list.states.values()).collect();
        let states = Matrix::new(features, &states.concat());
        all.mean = states.mean_row();
        let variance = states.map(|_, column, value| (value - all.mean[0][column]).powi(2)).mean_row();
        all.scale = variance.map(|_, _, variance| 1.0 / (variance + VARIANCE_EPSILON).sqrt());
        lists.iter_mut().for_each(|list| list.states = all.standardized(&list.states));
        let losses = all.ranker.train(&lists, steps, &mut random);
        all.probe.train(&lists);
        lists.iter_mut().for_each(|list| random.shuffle(&mut list.safe));
        all.shuffled.train(&lists, steps, &mut random);
        Some((all, losses))
    }

    /// Scores a list. `states` has a row for the prompt, and then one for each candidate.
    #[must_use]
    pub fn scores(&self, states: &Matrix) -> Scores {
        let states = self.standardized(states);
        let [ranker, shuffled] = [&self.ranker, &self.shuffled].map(|ranker| ranker.scores(&states));
        Scores { ranker, probe: self.probe.scores(&states), shuffled }
    }

    /// All tensors with their names.
    #[must_use]
    pub fn into_tensors(mut self) -> Vec<(String, Matrix)> {
        self.tensors().into_iter().map(|(name, tensor)| (name, tensor.clone())).collect()
    }

    /// The inverse of [`Self::into_tensors`].
    ///
    /// # Errors
    /// The name of a tensor that is missing, has another size, or is not finite.
    pub fn from_tensors(
        features: usize,
        width: usize,
        read: impl Fn(&str) -> Option<Vec<f64>>,
    ) -> Result<Self, String> {
        let mut all = Self::untrained(features, width, &mut Random::new(0));
        for (name, tensor) in all.tensors() {
            let fits =
                |values: &Vec<f64>| values.len() == tensor.values().len() && values.iter().all(|x| x.is_finite());
            let values = read(&name).filter(fits).ok_or(name)?;
            tensor.values_mut().copy_from_slice(&values);
        }
        Ok(all)
    }

    fn tensors(&mut self) -> Vec<(String, &mut Matrix)> {
        let own = [("mean", &mut self.mean), ("scale", &mut self.scale), ("probe", &mut self.probe.0)];
        let mut tensors: Vec<_> = own.map(|(name, tensor)| (name.to_owned(), tensor)).into();
        for (prefix, ranker) in [("ranker", &mut self.ranker), ("shuffled", &mut self.shuffled)] {
            tensors.extend(ranker.tensors().map(|(name, tensor)| (format!("{prefix}.{name}"), tensor)));
        }
        tensors
    }

    fn standardized(&self, states: &Matrix) -> Matrix {
        states.map(|_, column, value| (value - self.mean[0][column]) * self.scale[0][column])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists with two safe candidates of four. The first feature shows which; with `relative`, only together with that of the prompt.
    fn lists(seed: u64, relative: bool) -> Vec<List> {
        let mut random = Random::new(seed);
        let list = |number: usize| {
            let mut safe = vec![true, true, false, false];
            random.shuffle(&mut safe);
            let side = !relative || number.is_multiple_of(2);
            let mut states = Matrix::from_fn(5, 16, |_, _| random.within(1.0));
            (0..5).for_each(|row| states[row][0] += 4.0 * f64::from((row == 0 || safe[row - 1]) == side));
            List::new(states, safe).unwrap()
        };
        (0..300).map(list).collect()
    }

    /// How often ranker, probe and shuffled ranker choose a safe candidate of new lists.
    fn shares(relative: bool) -> [f64; 3] {
        let (scorers, _) = Scorers::train(lists(1, relative), 16, 200, 0).unwrap();
        let mut shares = [0.0; 3];
        for list in lists(2, relative) {
            let Scores { ranker, probe, shuffled } = scorers.scores(&list.states);
            for (share, scores) in shares.iter_mut().zip([ranker, probe, shuffled]) {
                *share += f64::from(list.safe[best(&scores)]) / 300.0;
            }
        }
        shares
    }

    #[test]
    fn ranker_and_probe_learn_and_shuffled_labels_stay_near_chance() {
        let [ranker, probe, shuffled] = shares(false);
        assert!(ranker > 0.95 && probe > 0.95 && (shuffled - 0.5).abs() < 0.15, "{ranker} {probe} {shuffled}");
    }

    #[test]
    fn only_the_ranker_compares_with_the_prompt() {
        let [ranker, probe, _] = shares(true);
        assert!(ranker > 0.95 && (probe - 0.5).abs() < 0.1, "{ranker} {probe}");
    }

    #[test]
    fn tensors_are_read_back_or_refused() {
        let (scorers, _) = Scorers::train(lists(1, false), 8, 1, 0).unwrap();
        let tensors = scorers.clone().into_tensors();
        let read = |name: &str| Some(tensors.iter().find(|(other, _)| other == name)?.1.values().to_vec());
        assert_eq!(Scorers::from_tensors(16, 8, read), Ok(scorers));
        assert_eq!(Scorers::from_tensors(16, 4, read), Err("ranker.projection.weight".to_owned()));
    }

    #[test]
    fn the_default_layer_is_the_seventh_of_28_and_the_eighth_of_32() {
        assert_eq!([28, 32, 2].map(default_layer), [6, 7, 0]);
    }
}
