//! Computes each kind of task.

use crate::WorkerError;
use crate::evaluate::{self, Scores, malformed};
use crate::generate::{Limits, greedy_each, sample_each};
use crate::lora::Adapter;
use crate::model::{Batch, Decoder, Pass, Rows};
use crate::packed::{Packed, Prefix, check_ids};
use crate::progress::Progress;
use ballast_kernels::{Backend, PackedLayout};
use ballast_proto::v1::inference_task::Kind;
use ballast_proto::v1::{AnswerTask, InferenceResult, ScoreResult, ScoreTask, Sequence, StatesTask, Tokens, Values};
use std::slice;

/// The base or the tuned model.
pub(super) struct Model<'a, B: Backend> {
    pub(super) decoder: &'a Decoder<B>,
    pub(super) adapter: Option<&'a Adapter<'a, B>>,
    pub(super) stop_ids: &'a [u32],
    pub(super) progress: &'a Progress,
}

impl<B: Backend> Model<'_, B> {
    pub(super) fn compute(&self, kind: &Kind) -> Result<InferenceResult, WorkerError> {
        let (answers, values) = match kind {
            Kind::Score(sequence) => (Vec::new(), vec![self.score(sequence)?]),
            Kind::Compare(task) => (Vec::new(), self.compare(task)?),
            Kind::Answer(task) => (self.answer(task)?, Vec::new()),
            Kind::States(task) => (Vec::new(), self.states(task)?),
            Kind::Trace(task) => (Vec::new(), self.trace(task)?),
            Kind::Opening(task) => (Vec::new(), self.opening(task)?),
        };
        Ok(InferenceResult {
            answers: answers.into_iter().map(|ids| Tokens { ids }).collect(),
            values: values.into_iter().map(|values| Values { values }).collect(),
        })
    }

    fn score(&self, sequence: &Sequence) -> Result<Vec<f32>, WorkerError> {
        let packed = Packed::new(slice::from_ref(sequence), self.decoder.architecture(), Prefix::Repeated);
        let packed = packed.map_err(malformed)?;
        if packed.targets.is_empty() {
            return Ok(Vec::new());
        }
        let batch = Batch::new(&**self.decoder.backend(), &packed.ids, &packed.layout)?;
        let pass = Pass { batch: &batch, adapter: self.adapter, progress: self.progress };
        Ok(Scores::measure(self.decoder, &pass, &packed, 0)?.nll)
    }

    fn compare(&self, task: &ScoreTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let adapter = self.adapter.ok_or_else(|| malformed("only the tuned model can be compared".into()))?;
        let ScoreResult { base_nll, tuned_nll, kl } = evaluate::score(self.decoder, adapter, task, self.progress)?;
        Ok(vec![base_nll, tuned_nll, kl.into_iter().map(|kl| kl as f32).collect()])
    }

    fn answer(&self, task: &AnswerTask) -> Result<Vec<Vec<u32>>, WorkerError> {
        let prompts = self.checked(&task.prompts)?;
        let limits = Limits { max_new_tokens: task.max_new_tokens as usize, stop_ids: self.stop_ids };
        match task.sampling {
            None => greedy_each(self.decoder, self.adapter, &prompts, limits, self.progress),
            Some(sampling) if sampling.temperature > 0.0 && sampling.top_p > 0.0 => {
                sample_each(self.decoder, self.adapter, &prompts, sampling, limits, self.progress)
            }
            Some(_) => Err(malformed("temperature and top_p must be above 0".into())),
        }
    }

    fn states(&self, task: &StatesTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let prompts = self.checked(&task.prompts)?;
        let layers: Vec<usize> = task.layers.iter().map(|layer| *layer as usize).collect();
        let depth = self.decoder.architecture().layers;
        if !layers.iter().chain([&depth]).is_sorted_by(|one, next| one < next) {
            return Err(malformed(format!("its layers must be ascending and below {depth}")));
        }
        if prompts.is_empty() {
            return Ok(vec![Vec::new(); layers.len()]);
        }
        let backend = &**self.decoder.backend();
        let lengths: Vec<u32> = prompts.iter().map(|ids| ids.len() as u32).collect();
        let layout = PackedLayout::new(&lengths, &vec![0; prompts.len()]);
        let ends = lengths.iter().scan(0, |end, length| {
            *end += length;
            Some(*end - 1)
        });
        let batch = Batch::new(backend, &prompts.concat(), &layout)?;
        let rows = Rows::new(backend, &ends.collect::<Vec<_>>(), &layout)?;
        self.decoder.states(&Pass { batch: &batch, adapter: self.adapter, progress: self.progress }, &rows, &layers)
    }

    /// The ids of prompts, which must fit the model.
    fn checked<'p>(&self, prompts: &'p [Tokens]) -> Result<Vec<&'p [u32]>, WorkerError> {
        prompts.iter().try_for_each(|prompt| check_ids(&prompt.ids, self.decoder.architecture())).map_err(malformed)?;
        Ok(prompts.iter().map(|prompt| prompt.ids.as_slice()).collect())
    }
}
