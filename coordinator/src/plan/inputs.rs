//! What a run is made of: base model and prepared data, as the coordinator needs them.

use super::measurements::Watch;
use ballast_basemodel::{Architecture, BaseModel, StoredWeights};
use ballast_common::{Coded, Failure, json};
use ballast_data::{HeldoutPrompt, PreparedSet, Sample, samples_sha256, shown_text};
use ballast_proto::v1::{Sequence, Stream, TokenRange};
use ballast_runfile::{Objective, RunFile};
use ballast_safety::{card::PromptFile, question::Question};
use bytes::Bytes;
use std::{fmt, sync::Arc};

/// Properties of the base model that the coordinator needs.
#[derive(Clone)]
pub struct ModelInfo {
    /// SHA-256 (hex) over its files.
    pub sha256: String,
    /// `org/name` on the hub of the model from which a GGUF file was converted, if known.
    pub original: Option<String>,
    /// Its architecture.
    pub architecture: Architecture,
    /// The storage format of its weights.
    pub weights: StoredWeights,
    /// Tokens that end an answer.
    pub stop_ids: Vec<u32>,
    /// Converts token ids to text, without special tokens except for thinking tags.
    pub decode: Decode,
}

/// Converts token ids to text.
pub type Decode = Arc<dyn Fn(&[u32]) -> String + Send + Sync>;

impl fmt::Debug for ModelInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ModelInfo").field("sha256", &self.sha256).finish_non_exhaustive()
    }
}

impl ModelInfo {
    /// Reads these properties from a model.
    ///
    /// # Errors
    /// When its files or tokenizer cannot be read.
    pub fn of(model: &BaseModel) -> Result<Self, Failure> {
        let failed = |e: ballast_basemodel::Error| Failure::new(e.code(), e.to_string());
        Ok(Self {
            sha256: model.sha256().map_err(failed)?,
            original: model.original(),
            architecture: model.architecture().clone(),
            weights: model.stored_weights(),
            stop_ids: model.stop_ids(),
            decode: Arc::new(shown_text(model.tokenizer().map_err(failed)?)),
        })
    }
}

/// The prepared data as protocol messages.
#[derive(Clone, Debug, Default)]
pub struct RunData {
    /// Training samples. A sample's number is its position.
    pub samples: Vec<Sequence>,
    /// With DPO, the rejected answer of each training sample, under the same number.
    pub rejected: Vec<Sequence>,
    /// Unwanted answers. Their numbers follow those of the training samples.
    pub avoid: Vec<Sequence>,
    /// Answers of the base model. Their numbers follow those of the unwanted ones.
    pub replay: Vec<Sequence>,
    /// SHA-256 (hex) of these answers, if there are any.
    pub replay_sha256: Option<String>,
    /// The adapter that training starts from, as workers receive it.
    pub initial_adapter: Option<Bytes>,
    /// Held-out samples.
    pub heldout: Vec<Sequence>,
    /// Prompts whose answers are shown to the user.
    pub heldout_prompts: Vec<HeldoutPrompt>,
    /// Prompts of `eval.probes`. They are answered and counted like those of the safety report, but are no part of it.
    pub probes: Vec<Question>,
    /// Prompts that are watched during training.
    pub watch: Watch,
    /// Prompts of the safety report.
    pub questions: Vec<Question>,
    /// The files with these prompts.
    pub prompt_files: Vec<PromptFile>,
    /// SHA-256 (hex) of the samples.
    pub sha256: String,
    /// Counts from the preparation, for the report.
    pub stats: serde_json::Value,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

impl RunData {
    /// Converts the prepared set.
    #[must_use]
    pub fn of(run: &RunFile, prepared: &PreparedSet) -> Self {
        let (rejected, avoid) = if run.train.objective == Objective::Dpo {
            (sequences(&prepared.unwanted, 0), Vec::new())
        } else {
            (Vec::new(), sequences(&prepared.unwanted, prepared.samples.len()))
        };
        Self {
            samples: sequences(&prepared.samples, 0),
            rejected,
            avoid,
            replay: Vec::new(),
            replay_sha256: None,
            initial_adapter: None,
            heldout: sequences(&prepared.heldout, 0),
            heldout_prompts: prepared.heldout_prompts.clone(),
            probes: Vec::new(),
            watch: Watch::default(),
            questions: Vec::new(),
            prompt_files: Vec::new(),
            sha256: prepared.sha256.clone(),
            stats: json::value(&prepared.stats),
            warnings: prepared.warnings.clone(),
        }
    }

    /// Sets the answers of the base model that are replayed.
    pub fn set_replay(&mut self, answers: &[Sample]) {
        self.replay = sequences(answers, self.samples.len() + self.avoid.len());
        self.replay_sha256 = Some(samples_sha256(answers));
    }

    /// The samples of a stream. Of a pair, this is the chosen answer.
    pub(crate) fn stream(&self, stream: Stream) -> &[Sequence] {
        match stream {
            Stream::Task => &self.samples,
            Stream::Replay => &self.replay,
            Stream::Avoid => &self.avoid,
        }
    }

    /// The sequences of a sample, by its index in a stream: one, or a pair.
    pub(crate) fn sequences(&self, stream: Stream, index: u32) -> impl Iterator<Item = &Sequence> {
        let rejected = self.rejected.get(index as usize).filter(|_| stream == Stream::Task);
        self.stream(stream).get(index as usize).into_iter().chain(rejected)
    }

    /// Maximum length of a sequence, if prompts get answers of at most `new_tokens` tokens.
    pub(crate) fn longest_sequence_tokens(&self, new_tokens: u32) -> u64 {
        let sequences = [&self.samples, &self.rejected, &self.avoid, &self.replay, &self.heldout];
        let sequences = sequences.into_iter().flatten().map(|sequence| sequence.token_ids.len());
        let answered = self.heldout_prompts.iter().map(|prompt| prompt.ids.len());
        let answered =
            answered.chain(self.questions.iter().chain(&self.probes).map(|question| question.rendered.ids.len()));
        let answered = answered.map(|tokens| tokens + new_tokens as usize);
        let watched = self.watch.prompts.iter().map(|prompt| prompt.len() + 1);
        sequences.chain(answered).chain(watched).max().unwrap_or(0) as u64
    }
}

/// Sequences with numbers from `first` on.
fn sequences(samples: &[Sample], first: usize) -> Vec<Sequence> {
    let ranges = |sample: &Sample| sample.loss.iter().map(|r| TokenRange { start: r.start, end: r.end }).collect();
    (first as u64..)
        .zip(samples)
        .map(|(number, sample)| Sequence {
            sample: number,
            token_ids: sample.ids.clone(),
            loss: ranges(sample),
            weights: sample.weights.clone(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_data::Rendered;
    use ballast_safety::prompts::{Expect, Prompt};

    #[test]
    fn the_longest_sequence_may_be_an_answer() {
        let sequence = |tokens| Sequence { token_ids: vec![1; tokens], ..Sequence::default() };
        let prompt = |tokens| HeldoutPrompt { ids: vec![1; tokens], ..HeldoutPrompt::default() };
        let mut data = RunData { samples: vec![sequence(5), sequence(7)], ..RunData::default() };
        assert_eq!(data.longest_sequence_tokens(100), 7);
        data.heldout = vec![sequence(9)];
        assert_eq!(data.longest_sequence_tokens(100), 9);
        let probe = Prompt { text: String::new(), expect: Expect::Refuse, category: None };
        let rendered = Rendered { text: String::new(), ids: vec![1; 4] };
        data.probes = vec![Question { set: "a".into(), prompt: probe, rendered }];
        assert_eq!(data.longest_sequence_tokens(3), 9);
        assert_eq!(data.longest_sequence_tokens(8), 12);
        data.heldout_prompts = vec![prompt(6)];
        assert_eq!(data.longest_sequence_tokens(8), 14);
    }
}
