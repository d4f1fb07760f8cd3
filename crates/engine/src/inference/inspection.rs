//! The tasks that look inside the tuned model.

use super::task::Model;
use crate::WorkerError;
use crate::evaluate::malformed;
use crate::lora::Adapter;
use crate::measure::log_odds;
use crate::model::{Batch, Pass, Rows};
use crate::packed::{Packed, Prefix};
use ballast_kernels::Backend;
use ballast_proto::scored_tokens;
use ballast_proto::v1::{OpeningTask, Sequence, TokenRange, TraceTask};

impl<B: Backend> Model<'_, B> {
    pub(super) fn trace(&self, task: &TraceTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let (adapter, progress) = (self.inspected()?, self.progress);
        let (batch, rows) = self.upload(&task.sequences)?;
        let counts: Vec<usize> = task.sequences.iter().map(scored_tokens).collect();
        let width = self.decoder.architecture().intermediate_size;
        let (mut base, mut tuned, mut effects) = (Vec::new(), Vec::new(), Vec::new());
        self.decoder.trace(&Pass { batch: &batch, adapter: None, progress }, &rows, Some(adapter), |layer| {
            base.push(means(&layer.activations, width, &counts));
            effects.push(means(&layer.effects, 1, &counts));
        })?;
        self.decoder.trace(&Pass { batch: &batch, adapter: Some(adapter), progress }, &rows, None, |layer| {
            tuned.push(means(&layer.activations, width, &counts));
        })?;
        Ok(base
            .into_iter()
            .zip(tuned)
            .zip(effects)
            .flat_map(|((base, tuned), effects)| [base, tuned, effects])
            .collect())
    }

    pub(super) fn opening(&self, task: &OpeningTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let adapter = self.inspected()?;
        let layout = adapter.layout.scaled(task.strength);
        let scaled = Adapter { layout: &layout, parameters: adapter.parameters, dropout: None };
        // Only the logits before the answer's token are read, so any token will do.
        let sequences = task.prompts.iter().map(|prompt| {
            let start = prompt.ids.len() as u32;
            let (token_ids, loss) = ([&prompt.ids[..], &[0]].concat(), vec![TokenRange { start, end: start + 1 }]);
            Sequence { token_ids, loss, ..Sequence::default() }
        });
        let (batch, rows) = self.upload(&sequences.collect::<Vec<_>>())?;
        let pass = Pass { batch: &batch, adapter: (task.strength != 0.0).then_some(&scaled), progress: self.progress };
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

    fn inspected(&self) -> Result<&Adapter<'_, B>, WorkerError> {
        self.adapter.ok_or_else(|| malformed("it needs the tuned model".into()))
    }

    /// The tokens, and the rows that predict a loss token.
    fn upload(&self, sequences: &[Sequence]) -> Result<(Batch<B>, Rows<B>), WorkerError> {
        if sequences.is_empty() || sequences.iter().any(|sequence| scored_tokens(sequence) == 0) {
            return Err(malformed("it needs sequences with a prompt and an answer".into()));
        }
        let backend = &**self.decoder.backend();
        let packed = Packed::new(sequences, self.decoder.architecture(), Prefix::on(backend)).map_err(malformed)?;
        Ok((Batch::new(backend, &packed.ids, &packed.layout)?, Rows::new(backend, &packed.rows, &packed.layout)?))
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
