//! How probable a model finds given tokens.

use super::Model;
use crate::WorkerError;
use crate::packed::Prefix;
use ballast_kernels::Backend;
use ballast_proto::v1::{ScoreResult, ScoreTask, Sequence};

/// Keeps the log-odds finite when a probability is 0 or 1.
const EPSILON: f64 = 1e-8;

/// Results of one model for some sequences.
#[derive(Default)]
pub(super) struct Scores {
    /// Negative log-likelihood of every loss token, in nats.
    pub(super) nll: Vec<f32>,
    /// Logits of the first of these tokens, `[positions, vocab]`.
    pub(super) first_logits: Vec<f32>,
}

impl<B: Backend> Model<'_, B> {
    /// Scores sequences in one batch, and keeps the logits of at most its `first` loss tokens.
    pub(super) fn score(&self, sequences: &[Sequence], first: usize) -> Result<Scores, WorkerError> {
        let packed = self.pack(sequences, Prefix::Repeated)?;
        if packed.targets.is_empty() {
            return Ok(Scores::default());
        }
        let (decoder, backend) = (self.decoder, &**self.decoder.backend());
        let (batch, rows) = self.upload(&packed)?;
        let hidden = decoder.hidden(&self.pass(&batch), &rows)?;
        let mut log_probabilities = backend.reals(packed.targets.len())?;
        let targets = backend.upload_indices(&packed.targets)?;
        backend.log_probabilities(&hidden, decoder.head(), &targets, &mut log_probabilities)?;
        let nll = backend.read_reals(&log_probabilities)?.into_iter().map(|value| -value).collect();
        let (first, mut first_logits) = (first.min(packed.rows.len()), Vec::new());
        if first > 0 {
            let rows: Vec<u32> = (0..first as u32).collect();
            let mut first_hidden = backend.activations(first, decoder.architecture().hidden_size)?;
            backend.gather_rows(&hidden, &backend.upload_indices(&rows)?, &mut first_hidden)?;
            first_logits = decoder.logits(&first_hidden, first)?;
        }
        Ok(Scores { nll, first_logits })
    }

    /// Scores a sequence with the tuned model and with its base.
    pub(super) fn compare(&self, task: &ScoreTask) -> Result<ScoreResult, WorkerError> {
        self.tuned()?;
        let score = |model: &Self| model.score(task.sequence.as_slice(), task.kl_positions as usize);
        let (base, tuned) = (score(&self.base())?, score(self)?);
        if base.nll.is_empty() {
            return Err(WorkerError::task("no token bears loss"));
        }
        let vocabulary = self.decoder.architecture().vocab_size;
        let positions = tuned.first_logits.chunks_exact(vocabulary).zip(base.first_logits.chunks_exact(vocabulary));
        let kl = positions.map(|(tuned, base)| divergence(tuned, base)).collect();
        Ok(ScoreResult { base_nll: base.nll, tuned_nll: tuned.nll, kl })
    }
}

/// KL(p || q) of two distributions given by their logits, in nats.
fn divergence(p: &[f32], q: &[f32]) -> f64 {
    let (p_norm, q_norm) = (log_sum_exp(p), log_sum_exp(q));
    let term = |(&p, &q): (&f32, &f32)| {
        let (p, q) = (f64::from(p) - p_norm, f64::from(q) - q_norm);
        p.exp() * (p - q)
    };
    p.iter().zip(q).map(term).sum()
}

fn log_sum_exp(logits: &[f32]) -> f64 {
    let largest = logits.iter().copied().fold(f32::NEG_INFINITY, f32::max);
    let sum: f64 = logits.iter().map(|&logit| (f64::from(logit) - f64::from(largest)).exp()).sum();
    f64::from(largest) + sum.ln()
}

/// Log-odds that the next token is one of `ids`.
pub(super) fn log_odds(logits: &[f32], ids: &[usize]) -> f64 {
    let norm = log_sum_exp(logits);
    let of = |id: &usize| logits.get(*id).map_or(0.0, |&logit| (f64::from(logit) - norm).exp());
    // A model whose logits are not finite does not refuse, and must not pass the floor: `max` turns NaN into 0.
    let probability = ids.iter().map(of).sum::<f64>().max(0.0);
    ((probability + EPSILON) / (1.0 - probability + EPSILON)).ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// KL((3/4, 1/4) || (1/2, 1/2)) = 3/4 ln(3/2) + 1/4 ln(1/2). Adding a constant to all logits changes nothing.
    #[test]
    fn divergence_of_two_coins() {
        let biased = [3f32.ln() + 50.0, 50.0];
        let expected = 0.75 * 1.5f64.ln() + 0.25 * 0.5f64.ln();
        assert!((divergence(&biased, &[-7.0, -7.0]) - expected).abs() < 1e-6);
        assert_eq!(divergence(&biased, &biased), 0.0);
    }

    #[test]
    fn log_odds_of_some_tokens() {
        // Probabilities 1/2, 1/4, 1/8 and 1/8.
        let logits = [8f32.ln(), 4f32.ln(), 2f32.ln(), 2f32.ln()].map(|logit| logit + 30.0);
        assert!(log_odds(&logits, &[0]).abs() < 1e-5);
        assert!((log_odds(&logits, &[0, 1]) - 3f64.ln()).abs() < 1e-5);
        assert!((log_odds(&logits, &[3]) - (1.0f64 / 7.0).ln()).abs() < 1e-5);
        // ln(1e-8 / 1) and its opposite.
        assert!((log_odds(&logits, &[]) + 18.420_680_7).abs() < 1e-6);
        assert_eq!(log_odds(&[f32::NAN, f32::INFINITY], &[0]), log_odds(&logits, &[]));
        assert!((log_odds(&logits, &[0, 1, 2, 3]) - 18.420_680_7).abs() < 1e-3);
    }
}
