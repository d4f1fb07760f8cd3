//! The one executor of tasks: scoring, answering and looking inside a model.
//!
//! [`Model::compute`] takes the tasks of the `Inference` service. Those of the `Evaluation` service (`evaluation.rs`)
//! and the measurements between steps (`measure.rs`) only differ in their messages, and use the same methods.

mod evaluation;
mod inspection;
mod measure;
mod scores;

use crate::WorkerError;
use crate::generate::{Settings, generate_each};
use crate::lora::Adapter;
use crate::model::{Batch, Decoder, Pass, Rows};
use crate::packed::{Packed, Prefix, check_ids};
use crate::progress::Progress;
use ballast_kernels::{Backend, PackedLayout};
use ballast_proto::v1::inference_task::Kind;
use ballast_proto::v1::{InferenceResult, ScoreResult, Sequence, StatesTask, Tokens, Values};
use std::slice;

/// The base or the tuned model.
pub struct Model<'a, B: Backend> {
    pub(crate) decoder: &'a Decoder<B>,
    pub(crate) adapter: Option<Adapter<'a, B>>,
    pub(crate) progress: &'a Progress,
}

impl<B: Backend> Model<'_, B> {
    /// Computes a task. Answers end at `stop_ids`.
    pub(crate) fn compute(&self, kind: &Kind, stop_ids: &[u32]) -> Result<InferenceResult, WorkerError> {
        let (answers, values) = match kind {
            Kind::Score(sequence) => (Vec::new(), vec![self.score(slice::from_ref(sequence), 0)?.nll]),
            Kind::Compare(task) => {
                let ScoreResult { base_nll, tuned_nll, kl } = self.compare(task)?;
                (Vec::new(), vec![base_nll, tuned_nll, kl.into_iter().map(|kl| kl as f32).collect()])
            }
            Kind::Answer(task) => {
                let settings =
                    Settings { max_new_tokens: task.max_new_tokens as usize, stop_ids, sampling: task.sampling };
                (self.answer(&task.prompts, settings)?, Vec::new())
            }
            Kind::States(task) => (Vec::new(), self.states(task)?),
            Kind::Trace(task) => (Vec::new(), self.trace(task)?),
            Kind::Opening(task) => (Vec::new(), self.opening(task)?),
        };
        Ok(InferenceResult {
            answers: answers.into_iter().map(|ids| Tokens { ids }).collect(),
            values: values.into_iter().map(|values| Values { values }).collect(),
        })
    }

    /// The same weights without the adapter.
    fn base(&self) -> Self {
        Self { adapter: None, ..*self }
    }

    /// The adapter, for a task that needs one.
    fn tuned(&self) -> Result<&Adapter<'_, B>, WorkerError> {
        self.adapter.as_ref().ok_or_else(|| WorkerError::task("it needs the tuned model"))
    }

    fn pass<'p>(&'p self, batch: &'p Batch<B>) -> Pass<'p, B> {
        Pass { batch, adapter: self.adapter.as_ref(), progress: self.progress }
    }

    /// Checks and packs sequences.
    fn pack(&self, sequences: &[Sequence], prefix: Prefix) -> Result<Packed, WorkerError> {
        Packed::new(sequences, self.decoder.architecture(), prefix).map_err(WorkerError::task)
    }

    /// The tokens on the device, and the rows that predict a loss token.
    fn upload(&self, packed: &Packed) -> Result<(Batch<B>, Rows<B>), WorkerError> {
        let backend = &**self.decoder.backend();
        Ok((Batch::new(backend, &packed.ids, &packed.layout)?, Rows::new(backend, &packed.rows, &packed.layout)?))
    }

    fn answer(&self, prompts: &[Tokens], settings: Settings<'_>) -> Result<Vec<Vec<u32>>, WorkerError> {
        let prompts: Vec<&[u32]> = prompts.iter().map(|prompt| &*prompt.ids).collect();
        generate_each(self.decoder, self.adapter.as_ref(), &prompts, settings, self.progress)
    }

    fn states(&self, task: &StatesTask) -> Result<Vec<Vec<f32>>, WorkerError> {
        let (backend, architecture) = (&**self.decoder.backend(), self.decoder.architecture());
        let prompts: Vec<&[u32]> = task.prompts.iter().map(|prompt| &*prompt.ids).collect();
        prompts.iter().try_for_each(|ids| check_ids(ids, architecture)).map_err(WorkerError::task)?;
        let layers: Vec<usize> = task.layers.iter().map(|layer| *layer as usize).collect();
        let depth = architecture.layers.len();
        if !layers.iter().chain([&depth]).is_sorted_by(|one, next| one < next) {
            return Err(WorkerError::task(format!("its layers must be ascending and below {depth}")));
        }
        if prompts.is_empty() {
            return Ok(vec![Vec::new(); layers.len()]);
        }
        let lengths: Vec<u32> = prompts.iter().map(|ids| ids.len() as u32).collect();
        let layout = PackedLayout::new(&lengths, &vec![0; prompts.len()]);
        let ends = lengths.iter().scan(0, |end, length| {
            *end += length;
            Some(*end - 1)
        });
        let batch = Batch::new(backend, &prompts.concat(), &layout)?;
        let rows = Rows::new(backend, &ends.collect::<Vec<_>>(), &layout)?;
        self.decoder.states(&self.pass(&batch), &rows, &layers)
    }
}
