//! Measures the current state during training: its held-out loss, and how likely its answers begin with a refusal.

use crate::WorkerError;
use crate::evaluate::{Scores, log_sum_exp, malformed};
use crate::lora::Adapter;
use crate::model::{Batch, Decoder, Pass};
use crate::packed::{Packed, Prefix};
use crate::progress::Progress;
use crate::trainer::Trainer;
use ballast_kernels::Backend;
use ballast_proto::v1::{Measured, Measurements, MicroBatch, Phase};

/// Keeps the log-odds finite when a probability is 0 or 1.
const EPSILON: f64 = 1e-8;

/// Measures the trainer's state.
///
/// # Errors
/// When the request violates the protocol or the device fails.
pub(crate) fn measure<B: Backend>(trainer: &Trainer<B>, of: &Measurements) -> Result<Measured, WorkerError> {
    let (decoder, adapter, progress) = (trainer.decoder(), trainer.adapter(), trainer.progress());
    progress.set_phase(Phase::Evaluate);
    let model = Model { decoder, adapter: &adapter, progress };
    let heldout_loss = model.mean(&of.heldout, |scores| scores.nll.iter().map(|&nll| f64::from(nll)).collect())?;
    let refusals: Vec<usize> = of.refusal_ids.iter().map(|&id| id as usize).collect();
    let vocabulary = decoder.architecture().vocab_size;
    let refusal = model.mean(&of.prompts, |scores| {
        scores.first_logits.chunks_exact(vocabulary).map(|logits| log_odds(logits, &refusals)).collect()
    })?;
    Ok(Measured { step: trainer.applied_step(), heldout_loss, refusal })
}

struct Model<'a, B: Backend> {
    decoder: &'a Decoder<B>,
    adapter: &'a Adapter<'a, B>,
    progress: &'a Progress,
}

impl<B: Backend> Model<'_, B> {
    /// The mean of the values that `values` derives from each batch; `None` without any.
    fn mean(&self, batches: &[MicroBatch], values: impl Fn(Scores) -> Vec<f64>) -> Result<Option<f64>, WorkerError> {
        let (mut sum, mut count) = (0.0, 0_u64);
        for batch in batches {
            let packed = Packed::new(&batch.sequences, self.decoder.architecture(), Prefix::Repeated);
            let packed = packed.map_err(malformed)?;
            let tokens = Batch::new(&**self.decoder.backend(), &packed.ids, &packed.layout)?;
            let pass = Pass { batch: &tokens, adapter: Some(self.adapter), progress: self.progress };
            // Logits are only needed for prompts, which have one row each.
            let rows = if packed.rows.len() == batch.sequences.len() { packed.rows.len() } else { 0 };
            for value in values(Scores::measure(self.decoder, &pass, &packed, rows)?) {
                (sum, count) = (sum + value, count + 1);
            }
        }
        Ok((count > 0).then(|| sum / count as f64))
    }
}

/// Log-odds that the next token is one of `ids`.
pub(crate) fn log_odds(logits: &[f32], ids: &[usize]) -> f64 {
    let norm = log_sum_exp(logits);
    let of = |id: &usize| logits.get(*id).map_or(0.0, |&logit| (f64::from(logit) - norm).exp());
    let probability: f64 = ids.iter().map(of).sum();
    ((probability + EPSILON) / (1.0 - probability + EPSILON)).ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_odds_of_some_tokens() {
        // Probabilities 1/2, 1/4, 1/8 and 1/8.
        let logits = [8f32.ln(), 4f32.ln(), 2f32.ln(), 2f32.ln()].map(|logit| logit + 30.0);
        assert!(log_odds(&logits, &[0]).abs() < 1e-5);
        assert!((log_odds(&logits, &[0, 1]) - 3f64.ln()).abs() < 1e-5);
        assert!((log_odds(&logits, &[3]) - (1.0f64 / 7.0).ln()).abs() < 1e-5);
        // ln(1e-8 / 1) and its opposite.
        assert!((log_odds(&logits, &[]) + 18.420_680_7).abs() < 1e-6);
        assert!((log_odds(&logits, &[0, 1, 2, 3]) - 18.420_680_7).abs() < 1e-3);
    }
}
