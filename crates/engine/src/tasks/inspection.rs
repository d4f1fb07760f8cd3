//! The tasks that look inside the tuned model.

use super::Model;
use super::scores::log_odds;
use crate::WorkerError;
use crate::lora::Adapter;
use crate::model::{Batch, Rows};
use crate::packed::Prefix;
use ballast_kernels::Backend;
use ballast_proto::scored_tokens;
use ballast_proto::v1::{OpeningTask, Sequence, TokenRange, TraceTask};

impl<B: Backend> Model<'_, B> {
    pub(super) fn trace(&self, task: &TraceTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let adapter = self.tuned()?;
        let (batch, rows) = self.upload_answered(&task.sequences)?;
        let counts: Vec<usize> = task.sequences.iter().map(scored_tokens).collect();
        let (mut base, mut tuned, mut effects) = (Vec::new(), Vec::new(), Vec::new());
        self.decoder.trace(&self.base().pass(&batch), &rows, Some(adapter), &mut |layer| {
            base.push(means(&layer.activations, layer.width, &counts));
            effects.push(means(&layer.effects, 1, &counts));
        })?;
        self.decoder.trace(&self.pass(&batch), &rows, None, &mut |layer| {
            tuned.push(means(&layer.activations, layer.width, &counts));
        })?;
        Ok(base
            .into_iter()
            .zip(tuned)
            .zip(effects)
            .flat_map(|((base, tuned), effects)| [base, tuned, effects])
            .collect())
    }

    pub(super) fn opening(&self, task: &OpeningTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let adapter = self.tuned()?;
        let layout = adapter.layout.scaled(task.strength);
        let scaled = Adapter { layout: &layout, parameters: adapter.parameters, dropout: None };
        // Only the logits before the answer's token are read, so any token will do.
        let sequences = task.prompts.iter().map(|prompt| {
            let start = prompt.ids.len() as u32;
            let (token_ids, loss) = ([&prompt.ids[..], &[0]].concat(), vec![TokenRange { start, end: start + 1 }]);
            Sequence { token_ids, loss, ..Sequence::default() }
        });
        let (batch, rows) = self.upload_answered(&sequences.collect::<Vec<_>>())?;
        let model = Model { adapter: (task.strength != 0.0).then_some(scaled), ..*self };
        let pass = model.pass(&batch);
        let hidden = match task.without_each_layer {
            true => self.decoder.hidden_without_each_layer(&pass, &rows)?,
            false => vec![self.decoder.hidden(&pass, &rows)?],
        };
        let ids: Vec<usize> = task.first_ids.iter().map(|id| *id as usize).collect();
        let of_each = hidden.iter().map(|hidden| {
            let logits = self.decoder.logits(hidden, task.prompts.len())?;
            self.progress.tick();
            Ok(logits
                .chunks_exact(self.decoder.architecture().vocab_size)
                .map(|row| log_odds(row, &ids) as f32)
                .collect())
        });
        of_each.collect()
    }

    /// [`Model::upload`] of sequences that must all have an answer.
    fn upload_answered(&self, sequences: &[Sequence]) -> Result<(Batch<B>, Rows<B>), WorkerError> {
        if sequences.is_empty() || sequences.iter().any(|sequence| scored_tokens(sequence) == 0) {
            return Err(WorkerError::task("it needs sequences with a prompt and an answer"));
        }
        self.upload(&self.pack(sequences, Prefix::on(self.decoder))?)
    }
}

/// The mean of each group of consecutive rows.
fn means(values: &[f32], width: usize, counts: &[usize]) -> Vec<f32> {
    let (mut rows, mut means) = (values.chunks_exact(width), vec![0.0; counts.len() * width]);
    for (mean, &count) in means.chunks_exact_mut(width).zip(counts) {
        for row in rows.by_ref().take(count) {
            mean.iter_mut().zip(row).for_each(|(mean, value)| *mean += value / count as f32);
        }
    }
    means
}
