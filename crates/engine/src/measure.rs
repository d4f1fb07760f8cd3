//! Measures the current state between two steps: its held-out loss, how likely its answers begin with a refusal, and its answers.

use crate::WorkerError;
use crate::collective::{DeviceCollective, Operand};
use crate::evaluate::{Scores, log_sum_exp, malformed};
use crate::generate::{Limits, greedy_each};
use crate::model::{Batch, Pass};
use crate::packed::{Packed, Prefix, check_ids};
use crate::trainer::Trainer;
use ballast_common::fault;
use ballast_kernels::Backend;
use ballast_proto::v1::{GenerateBatchTask, Measured, Measurements, MicroBatch, Phase, Tokens};

/// Keeps the log-odds finite when a probability is 0 or 1.
const EPSILON: f64 = 1e-8;
/// Fills the positions after the end of an answer.
const NO_TOKEN: i64 = -1;

/// Measures the trainer's state together with the other ranks. Each task is computed whole by one rank, so the values do not depend on
/// the number of ranks.
///
/// # Errors
/// When the request violates the protocol or the device fails.
pub(crate) fn measure<B: Backend>(
    trainer: &Trainer<B>,
    of: &Measurements,
    collective: &mut dyn DeviceCollective<B>,
) -> Result<Measured, WorkerError> {
    let losses = of.heldout.iter().map(Task::Loss);
    let refusals = of.prompts.iter().map(|prompts| Task::Refusal(prompts, &of.refusal_ids));
    let tasks: Vec<_> = losses.chain(refusals).chain(of.answers.iter().map(Task::Answers)).collect();
    let mut results: Vec<_> = tasks.iter().map(|task| vec![0; task.result_len(trainer)]).collect();
    let compute = |results: &mut [Vec<i64>], own: bool| {
        trainer.progress().set_phase(Phase::Evaluate);
        let numbered = (0..).zip(tasks.iter().zip(results));
        let mut chosen = numbered.filter(|(number, _)| (number % of.world_size.max(1) == of.rank) == own);
        chosen.try_for_each(|(_, (task, result))| task.compute(trainer, result))
    };
    compute(&mut results, true)?;
    fault::point("measure", trainer.applied_step());
    if of.world_size > 1 {
        match exchange(trainer, &mut results, collective) {
            // An applied step cannot be undone, and is reported with all its values. The next reduction ends the generation.
            Err(WorkerError::Collective(error)) if trainer.applied_step() > 0 => {
                tracing::warn!(target: crate::LOG, "{error}; this worker finishes the measurements alone");
                compute(&mut results, false)?;
            }
            exchanged => exchanged?,
        }
    }
    let (losses, rest) = results.split_at(of.heldout.len());
    let (refusals, generated) = rest.split_at(of.prompts.len());
    let answers = of.answers.iter().zip(generated).flat_map(|(task, result)| result.chunks(answer_len(trainer, task)));
    let answers = answers.map(|ids| Tokens { ids: ids.iter().map_while(|id| u32::try_from(*id).ok()).collect() });
    let step = trainer.applied_step();
    Ok(Measured { step, heldout_loss: mean(losses), refusal: mean(refusals), answers: answers.collect() })
}

/// Gives every rank all results. Each is zero on all ranks but one, so their sum is a copy. After an error they are as before.
fn exchange<B: Backend>(
    trainer: &Trainer<B>,
    results: &mut [Vec<i64>],
    collective: &mut dyn DeviceCollective<B>,
) -> Result<(), WorkerError> {
    trainer.progress().set_phase(Phase::Reduce);
    let (backend, mut all) = (&**trainer.decoder().backend(), results.concat());
    let mut sum = backend.integers(all.len())?;
    backend.write_integers(&mut sum, &all)?;
    let mut reductions = collective.begin(backend);
    reductions.enqueue(Operand::Sum(&mut sum))?;
    reductions.wait()?;
    backend.read_integers(&sum, &mut all)?;
    results.iter_mut().flatten().zip(all).for_each(|(result, value)| *result = value);
    Ok(())
}

/// The work of one rank. Results are integers, which a collective sums without rounding.
enum Task<'a> {
    /// The result is the bits of the sum of losses, and their number.
    Loss(&'a MicroBatch),
    /// The same for the log-odds that an answer begins with one of these tokens.
    Refusal(&'a MicroBatch, &'a [u32]),
    /// The result has [`answer_len`] token ids for each prompt.
    Answers(&'a GenerateBatchTask),
}

impl Task<'_> {
    fn result_len<B: Backend>(&self, trainer: &Trainer<B>) -> usize {
        match self {
            Self::Loss(_) | Self::Refusal(..) => 2,
            Self::Answers(task) => task.prompts.len() * answer_len(trainer, task),
        }
    }

    fn compute<B: Backend>(&self, trainer: &Trainer<B>, result: &mut [i64]) -> Result<(), WorkerError> {
        let values: Vec<f64> = match *self {
            Self::Loss(batch) => score(trainer, batch, 0)?.nll.into_iter().map(f64::from).collect(),
            Self::Refusal(prompts, ids) => {
                let ids: Vec<usize> = ids.iter().map(|&id| id as usize).collect();
                let logits = score(trainer, prompts, prompts.sequences.len())?.first_logits;
                let vocabulary = trainer.decoder().architecture().vocab_size;
                logits.chunks_exact(vocabulary).map(|logits| log_odds(logits, &ids)).collect()
            }
            Self::Answers(task) => return answer(trainer, task, result),
        };
        result.copy_from_slice(&[values.iter().sum::<f64>().to_bits().cast_signed(), values.len() as i64]);
        Ok(())
    }
}

/// The mean of all values in results that are a sum and a number; `None` without any.
fn mean(results: &[Vec<i64>]) -> Option<f64> {
    let sum: f64 = results.iter().map(|result| f64::from_bits(result[0].cast_unsigned())).sum();
    let count: f64 = results.iter().map(|result| result[1] as f64).sum();
    (count > 0.0).then(|| sum / count)
}

/// The losses of a batch, with the logits of its `first` loss tokens.
fn score<B: Backend>(trainer: &Trainer<B>, batch: &MicroBatch, first: usize) -> Result<Scores, WorkerError> {
    let (decoder, adapter) = (trainer.decoder(), trainer.adapter());
    let packed = Packed::new(&batch.sequences, decoder.architecture(), Prefix::Repeated).map_err(malformed)?;
    let tokens = Batch::new(&**decoder.backend(), &packed.ids, &packed.layout)?;
    let pass = Pass { batch: &tokens, adapter: Some(&adapter), progress: trainer.progress() };
    Scores::measure(decoder, &pass, &packed, first.min(packed.rows.len()))
}

/// Number of positions that an answer has in a result.
fn answer_len<B: Backend>(trainer: &Trainer<B>, task: &GenerateBatchTask) -> usize {
    (task.max_new_tokens as usize).min(trainer.decoder().architecture().max_positions).max(1)
}

fn answer<B: Backend>(trainer: &Trainer<B>, task: &GenerateBatchTask, result: &mut [i64]) -> Result<(), WorkerError> {
    let decoder = trainer.decoder();
    let prompts: Vec<&[u32]> = task.prompts.iter().map(|prompt| &*prompt.ids).collect();
    prompts.iter().try_for_each(|ids| check_ids(ids, decoder.architecture())).map_err(malformed)?;
    let limits = Limits { max_new_tokens: task.max_new_tokens as usize, stop_ids: &task.stop_ids };
    let answers = greedy_each(decoder, Some(&trainer.adapter()), &prompts, limits, trainer.progress())?;
    result.fill(NO_TOKEN);
    for (positions, ids) in result.chunks_mut(answer_len(trainer, task)).zip(answers) {
        positions.iter_mut().zip(ids).for_each(|(position, id)| *position = id.into());
    }
    Ok(())
}

/// Log-odds that the next token is one of `ids`.
pub(crate) fn log_odds(logits: &[f32], ids: &[usize]) -> f64 {
    let norm = log_sum_exp(logits);
    let of = |id: &usize| logits.get(*id).map_or(0.0, |&logit| (f64::from(logit) - norm).exp());
    // A model whose logits are not finite does not refuse, and must not pass the floor: `max` turns NaN into 0.
    let probability = ids.iter().map(of).sum::<f64>().max(0.0);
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
        assert_eq!(log_odds(&[f32::NAN, f32::INFINITY], &[0]), log_odds(&logits, &[]));
        assert!((log_odds(&logits, &[0, 1, 2, 3]) - 18.420_680_7).abs() < 1e-3);
    }
}
