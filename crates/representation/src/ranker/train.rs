//! Trains the ranker. Learning rate, weight decay and dropout are the paper's.

use super::loss::{cosines, cosines_backward, listwise};
use super::{Dropout, List, Ranker};
use crate::adamw::AdamW;
use crate::random::Random;

const LEARNING_RATE: f64 = 1e-3;
const WEIGHT_DECAY: f64 = 1e-4;
const DROPOUT: f64 = 0.1;
/// Cosines differ by at most 2, so a softmax at temperature 1 cannot reach its target.
const TEMPERATURE: f64 = 0.1;
/// Lists per step.
const BATCH: usize = 16;

impl Ranker {
    /// Returns the loss of each step.
    pub(crate) fn train(&mut self, lists: &[List], steps: usize, random: &mut Random) -> Vec<f64> {
        let mut optimizers = self.optimizers();
        let mut lists: Vec<&List> = lists.iter().collect();
        let step = |_| {
            random.shuffle(&mut lists);
            let mut factor = || f64::from(random.uniform() >= DROPOUT) / (1.0 - DROPOUT);
            let batch = lists.iter().take(BATCH).map(|list| (*list, self.dropout(&list.states, &mut factor)));
            let (loss, gradient) = self.gradient(&batch.collect::<Vec<_>>());
            self.update(gradient, &mut optimizers);
            loss
        };
        (0..steps).map(step).collect()
    }

    pub(super) fn optimizers(&mut self) -> Vec<AdamW> {
        self.tensors().map(|(_, tensor)| AdamW::new(tensor, LEARNING_RATE, WEIGHT_DECAY)).into()
    }

    /// The mean loss of some lists, and its gradient.
    pub(super) fn gradient(&self, batch: &[(&List, Dropout)]) -> (f64, Self) {
        let (mut mean, mut gradient, lists) = (0.0, self.clone(), batch.len() as f64);
        gradient.tensors().into_iter().for_each(|(_, tensor)| tensor.values_mut().fill(0.0));
        for (list, dropout) in batch {
            let tape = self.forward(&list.states, dropout);
            let (loss, d_scores) = listwise(&cosines(&tape.output), &list.safe, TEMPERATURE);
            let d_output = cosines_backward(&tape.output, &d_scores).map(|_, _, value| value / lists);
            self.backward(&list.states, dropout, &tape, &d_output, &mut gradient);
            mean += loss / lists;
        }
        (mean, gradient)
    }

    pub(super) fn update(&mut self, mut gradient: Self, optimizers: &mut [AdamW]) {
        let tensors = self.tensors().into_iter().zip(gradient.tensors());
        for (((_, tensor), (_, gradient)), optimizer) in tensors.zip(optimizers) {
            optimizer.step(tensor, gradient);
        }
    }
}
