//! Direct preference optimization (Rafailov et al., 2305.18290), with a separate factor for the rejected answer (2407.10264).
//!
//! The loss of a pair is `-log sigmoid(beta c - gamma r)`, where `c` and `r` are the log-probabilities of the chosen and the rejected answer,
//! less those of the reference.

use super::{Loss, Objective, Passes};
use crate::WorkerError;
use ballast_kernels::Backend;
use ballast_proto::v1::{self, RunSpec, Sequence, StreamTotals};
use std::collections::HashMap;
use std::iter::repeat_n;

pub(super) struct Dpo {
    settings: v1::Dpo,
    /// Log-probabilities of both answers under the reference, by sample. Their bits depend on the pair alone, so a worker that has them gets the
    /// same gradient as one that computes them.
    references: HashMap<u64, [f64; 2]>,
}

impl Dpo {
    pub(super) fn new(run: &RunSpec) -> Result<Self, WorkerError> {
        let settings = run.dpo.ok_or_else(|| WorkerError::RunSpec("dpo is missing".into()))?;
        Ok(Self { settings, references: HashMap::new() })
    }

    fn reference<B: Backend>(&mut self, passes: &Passes<'_, B>, pair: &[Sequence; 2]) -> Result<[f64; 2], WorkerError> {
        if let Some(known) = self.references.get(&pair[0].sample) {
            return Ok(*known);
        }
        let computed = sums(pair, &mut passes.reference_of(pair)?.into_iter());
        self.references.insert(pair[0].sample, computed);
        Ok(computed)
    }
}

impl<B: Backend> Objective<B> for Dpo {
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError> {
        let (pairs, []) = passes.sequences.as_chunks::<2>() else {
            return Err(WorkerError::Shard { what: "micro-batch".into(), detail: "a pair is incomplete".into() });
        };
        let references: Vec<_> = pairs.iter().map(|pair| self.reference(passes, pair)).collect::<Result<_, _>>()?;
        let loss = passes.cross_entropy()?;
        let mut log_probabilities = loss.terms.iter().map(|nats| -nats);
        let (mut terms, mut factors) = (Vec::new(), Vec::new());
        for (pair, reference) in pairs.iter().zip(references) {
            let (term, derivatives) = of_pair(self.settings, sums(pair, &mut log_probabilities), reference);
            terms.push(term as f32);
            for (answer, derivative) in pair.iter().zip(derivatives) {
                factors.extend(repeat_n(derivative as f32, answer.loss_tokens() as usize));
            }
        }
        Ok(Loss { terms, factors, ..loss })
    }

    fn terms(&self, step: &StreamTotals) -> u64 {
        step.samples
    }
}

/// Takes the values of both answers' tokens and sums them.
fn sums(pair: &[Sequence; 2], tokens: &mut impl Iterator<Item = f32>) -> [f64; 2] {
    pair.each_ref().map(|answer| tokens.take(answer.loss_tokens() as usize).map(f64::from).sum())
}

/// The loss of a pair with these log-probabilities, and its derivatives with respect to the cross-entropies of both answers.
fn of_pair(v1::Dpo { beta, gamma }: v1::Dpo, trained: [f64; 2], reference: [f64; 2]) -> (f64, [f64; 2]) {
    let margin = beta * (trained[0] - reference[0]) - gamma * (trained[1] - reference[1]);
    let loss = (-margin).max(0.0) + libm::log1p(libm::exp(-margin.abs()));
    let slope = 1.0 / (1.0 + libm::exp(margin));
    (loss, [beta * slope, -gamma * slope])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: v1::Dpo = v1::Dpo { beta: 0.1, gamma: 0.01 };

    #[test]
    fn a_margin_of_eleven_hundredths() {
        let (loss, [chosen, rejected]) = of_pair(SETTINGS, [-1.0, -2.5], [-2.0, -1.5]);
        assert!((loss - 0.639_659).abs() < 1e-6);
        assert!((chosen - 0.047_252_8).abs() < 1e-7 && (rejected + 0.004_725_3).abs() < 1e-7);
    }

    #[test]
    fn the_reference_has_no_preference_and_large_margins_stay_finite() {
        assert_eq!(of_pair(SETTINGS, [-2.0, -1.5], [-2.0, -1.5]).0, std::f64::consts::LN_2);
        assert_eq!(of_pair(SETTINGS, [-1e5, 0.0], [0.0, 0.0]), (1e4, [0.1, -0.01]));
        assert_eq!(of_pair(SETTINGS, [0.0, -1e6], [0.0, 0.0]), (0.0, [0.0, 0.0]));
    }
}
