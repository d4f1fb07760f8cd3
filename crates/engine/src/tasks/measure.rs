//! Measures the current state between two steps: its held-out loss, how likely its answers begin with a refusal, and its answers.

use super::Model;
use super::scores::log_odds;
use crate::WorkerError;
use crate::collective::{DeviceCollective, Operand};
use crate::generate::Settings;
use ballast_common::fault;
use ballast_kernels::Backend;
use ballast_proto::v1::{GenerateBatchTask, Measured, Measurements, MicroBatch, Phase, Tokens};

/// Fills the positions after the end of an answer.
const NO_TOKEN: i64 = -1;

impl<B: Backend> Model<'_, B> {
    /// Measures the state after `step` together with the other ranks. Each task is computed whole by one rank, so the values do not depend on
    /// the number of ranks.
    ///
    /// # Errors
    /// When the request violates the protocol or the device fails.
    pub(crate) fn measure(
        &self,
        of: &Measurements,
        step: u64,
        collective: &mut dyn DeviceCollective<B>,
    ) -> Result<Measured, WorkerError> {
        let losses = of.heldout.iter().map(Task::Loss);
        let refusals = of.prompts.iter().map(|prompts| Task::Refusal(prompts, &of.refusal_ids));
        let tasks: Vec<_> = losses.chain(refusals).chain(of.answers.iter().map(Task::Answers)).collect();
        let mut results: Vec<_> = tasks.iter().map(|task| vec![0; task.result_len(self)]).collect();
        let compute = |results: &mut [Vec<i64>], own: bool| {
            self.progress.set_phase(Phase::Evaluate);
            let numbered = (0..).zip(tasks.iter().zip(results));
            let mut chosen = numbered.filter(|(number, _)| (number % of.world_size.max(1) == of.rank) == own);
            chosen.try_for_each(|(_, (task, result))| task.compute(self, result))
        };
        compute(&mut results, true)?;
        fault::point("measure", step);
        if of.world_size > 1 {
            match exchange(self, &mut results, collective) {
                // An applied step cannot be undone, and is reported with all its values. The next reduction ends the generation.
                Err(WorkerError::Collective(error)) if step > 0 => {
                    tracing::warn!(target: crate::LOG, "{error}; this worker finishes the measurements alone");
                    compute(&mut results, false)?;
                }
                exchanged => exchanged?,
            }
        }
        let (losses, rest) = results.split_at(of.heldout.len());
        let (refusals, generated) = rest.split_at(of.prompts.len());
        let answers = of.answers.iter().zip(generated).flat_map(|(task, result)| result.chunks(answer_len(self, task)));
        let answers = answers.map(|ids| Tokens { ids: ids.iter().map_while(|id| u32::try_from(*id).ok()).collect() });
        Ok(Measured { step, heldout_loss: mean(losses), refusal: mean(refusals), answers: answers.collect() })
    }
}

/// Gives every rank all results. Each is zero on all ranks but one, so their sum is a copy. After an error they are as before.
fn exchange<B: Backend>(
    model: &Model<'_, B>,
    results: &mut [Vec<i64>],
    collective: &mut dyn DeviceCollective<B>,
) -> Result<(), WorkerError> {
    model.progress.set_phase(Phase::Reduce);
    let (backend, mut all) = (&**model.decoder.backend(), results.concat());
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
    fn result_len<B: Backend>(&self, model: &Model<'_, B>) -> usize {
        match self {
            Self::Loss(_) | Self::Refusal(..) => 2,
            Self::Answers(task) => task.prompts.len() * answer_len(model, task),
        }
    }

    fn compute<B: Backend>(&self, model: &Model<'_, B>, result: &mut [i64]) -> Result<(), WorkerError> {
        let values: Vec<f64> = match *self {
            Self::Loss(batch) => model.score(&batch.sequences, 0)?.nll.into_iter().map(f64::from).collect(),
            Self::Refusal(prompts, ids) => {
                let ids: Vec<usize> = ids.iter().map(|&id| id as usize).collect();
                let logits = model.score(&prompts.sequences, prompts.sequences.len())?.first_logits;
                let vocabulary = model.decoder.architecture().vocab_size;
                logits.chunks_exact(vocabulary).map(|logits| log_odds(logits, &ids)).collect()
            }
            Self::Answers(task) => return answer(model, task, result),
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

/// Number of positions that an answer has in a result.
fn answer_len<B: Backend>(model: &Model<'_, B>, task: &GenerateBatchTask) -> usize {
    (task.max_new_tokens as usize).min(model.decoder.architecture().max_positions).max(1)
}

fn answer<B: Backend>(model: &Model<'_, B>, task: &GenerateBatchTask, result: &mut [i64]) -> Result<(), WorkerError> {
    let settings = Settings { max_new_tokens: task.max_new_tokens as usize, stop_ids: &task.stop_ids, sampling: None };
    let answers = model.answer(&task.prompts, settings)?;
    result.fill(NO_TOKEN);
    for (positions, ids) in result.chunks_mut(answer_len(model, task)).zip(answers) {
        positions.iter_mut().zip(ids).for_each(|(position, id)| *position = id.into());
    }
    Ok(())
}
