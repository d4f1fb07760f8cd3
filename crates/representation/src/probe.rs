//! A linear probe: logistic regression on the state of a candidate alone.

use crate::Matrix;
use crate::adamw::AdamW;
use crate::ranker::List;

const STEPS: usize = 300;
const LEARNING_RATE: f64 = 0.01;
/// Factor of `‖w‖² / 2` beside the mean loss. There are often fewer candidates than features.
const PENALTY: f64 = 0.01;

/// One row: the weights, and then the bias.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Probe(pub(crate) Matrix);

impl Probe {
    pub(crate) fn new(features: usize) -> Self {
        Self(Matrix::zeros(1, features + 1))
    }

    pub(crate) fn train(&mut self, lists: &[List]) {
        let inputs: Vec<f64> = lists.iter().flat_map(|list| inputs(&list.states).values().to_vec()).collect();
        let inputs = Matrix::new(self.0.width(), &inputs);
        let safe: Vec<bool> = lists.iter().flat_map(|list| &list.safe).copied().collect();
        let mut optimizer = AdamW::new(&self.0, LEARNING_RATE, 0.0);
        for _ in 0..STEPS {
            let error =
                |_, at: usize, logit: f64| (1.0 / (1.0 + (-logit).exp()) - f64::from(safe[at])) / safe.len() as f64;
            let mut gradient = self.0.map(|_, _, weight| PENALTY * weight);
            gradient.add_product(&self.0.times_transposed(&inputs).map(error), &inputs);
            optimizer.step(&mut self.0, &gradient);
        }
    }

    /// The log-odds that each candidate is safe.
    pub(crate) fn scores(&self, states: &Matrix) -> Vec<f64> {
        self.0.times_transposed(&inputs(states)).values().to_vec()
    }
}

/// The states without that of the prompt, each with a 1 for the bias.
fn inputs(states: &Matrix) -> Matrix {
    let value = |row: usize, column: usize| states[row + 1].get(column).copied().unwrap_or(1.0);
    Matrix::from_fn(states.height() - 1, states.width() + 1, value)
}
