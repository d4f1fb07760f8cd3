//! AdamW (Loshchilov and Hutter, 1711.05101), with torch's default betas and epsilon.

use crate::Matrix;

const BETAS: [f64; 2] = [0.9, 0.999];
const EPSILON: f64 = 1e-8;

/// The optimizer of one tensor.
pub(crate) struct AdamW {
    learning_rate: f64,
    weight_decay: f64,
    moments: Vec<[f64; 2]>,
    /// The betas to the power of the step.
    powers: [f64; 2],
}

impl AdamW {
    pub(crate) fn new(tensor: &Matrix, learning_rate: f64, weight_decay: f64) -> Self {
        Self { learning_rate, weight_decay, moments: vec![[0.0; 2]; tensor.values().len()], powers: [1.0; 2] }
    }

    pub(crate) fn step(&mut self, tensor: &mut Matrix, gradient: &Matrix) {
        self.powers = [self.powers[0] * BETAS[0], self.powers[1] * BETAS[1]];
        let elements = tensor.values_mut().iter_mut().zip(gradient.values());
        for ((value, gradient), [first, second]) in elements.zip(&mut self.moments) {
            *first += (1.0 - BETAS[0]) * (gradient - *first);
            *second += (1.0 - BETAS[1]) * (gradient * gradient - *second);
            let direction = *first / (1.0 - self.powers[0]) / ((*second / (1.0 - self.powers[1])).sqrt() + EPSILON);
            *value -= self.learning_rate * (direction + self.weight_decay * *value);
        }
    }
}
