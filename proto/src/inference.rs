//! Properties of tasks without training that need no model.

use crate::v1::inference_task::Kind;
use crate::v1::{AnswerTask, InferenceResult, InferenceTask, Sequence, Tokens};

/// The sizes of a model that decide the shape of results.
#[derive(Clone, Debug)]
pub struct ModelSizes {
    /// Width of the residual stream.
    pub hidden_size: usize,
    /// For each layer, the width of its MLP.
    pub inner_widths: Vec<usize>,
    /// Number of token ids.
    pub vocab_size: usize,
}

impl InferenceTask {
    /// A task for the tuned or the base model.
    #[must_use]
    pub fn new(tuned: bool, kind: Kind) -> Self {
        Self { tuned, kind: Some(kind) }
    }

    /// Greedy answers to these prompts.
    #[must_use]
    pub fn greedy(tuned: bool, prompts: Vec<Tokens>, max_new_tokens: u32) -> Self {
        Self::new(tuned, Kind::Answer(AnswerTask { prompts, max_new_tokens, sampling: None }))
    }

    /// Number of its prompts or sequences.
    #[must_use]
    pub fn sequences(&self) -> usize {
        match &self.kind {
            Some(Kind::Score(_) | Kind::Compare(_)) => 1,
            Some(Kind::Answer(task)) => task.prompts.len(),
            Some(Kind::States(task)) => task.prompts.len(),
            Some(Kind::Trace(task)) => task.sequences.len(),
            Some(Kind::Opening(task)) => task.prompts.len(),
            None => 0,
        }
    }

    /// Number of tokens by which its speed is measured: those that were generated, or else those that were read.
    #[must_use]
    pub fn tokens(&self, result: &InferenceResult) -> usize {
        let sum = |all: &[Tokens]| all.iter().map(|tokens| tokens.ids.len()).sum();
        match &self.kind {
            Some(Kind::Score(sequence)) => sequence.token_ids.len(),
            Some(Kind::Compare(task)) => task.sequence.as_ref().map_or(0, |sequence| 2 * sequence.token_ids.len()),
            Some(Kind::Answer(_)) => sum(&result.answers),
            Some(Kind::States(task)) => sum(&task.prompts),
            Some(Kind::Trace(task)) => task.sequences.iter().map(|sequence| 2 * sequence.token_ids.len()).sum(),
            Some(Kind::Opening(task)) => sum(&task.prompts),
            None => 0,
        }
    }

    /// Whether a result has the shape that this task gives on a model of these sizes.
    #[must_use]
    pub fn fits(&self, result: &InferenceResult, sizes: &ModelSizes) -> bool {
        let ModelSizes { hidden_size, ref inner_widths, vocab_size } = *sizes;
        let InferenceResult { answers, values } = result;
        let has_values = |lengths: &[usize]| {
            answers.is_empty() && values.iter().map(|list| list.values.len()).eq(lengths.iter().copied())
        };
        match &self.kind {
            Some(Kind::Score(sequence)) => has_values(&[scored_tokens(sequence)]),
            Some(Kind::Compare(task)) => {
                let tokens = task.sequence.as_ref().map_or(0, scored_tokens);
                has_values(&[tokens, tokens, tokens.min(task.kl_positions as usize)])
            }
            Some(Kind::Answer(task)) => {
                let is_possible = |Tokens { ids }: &Tokens| {
                    ids.len() <= task.max_new_tokens as usize && ids.iter().all(|id| (*id as usize) < vocab_size)
                };
                values.is_empty() && answers.len() == task.prompts.len() && answers.iter().all(is_possible)
            }
            Some(Kind::States(task)) => has_values(&vec![task.prompts.len() * hidden_size; task.layers.len()]),
            Some(Kind::Trace(task)) => {
                let widths = inner_widths.iter().flat_map(|&width| [width, width, 1]);
                has_values(&widths.map(|width| width * task.sequences.len()).collect::<Vec<_>>())
            }
            Some(Kind::Opening(task)) => {
                has_values(&vec![task.prompts.len(); if task.without_each_layer { inner_widths.len() } else { 1 }])
            }
            None => false,
        }
    }
}

/// Number of loss tokens, except for the first token of the sequence, which nothing predicts.
#[must_use]
pub fn scored_tokens(sequence: &Sequence) -> usize {
    sequence.loss.iter().map(|range| (range.start.max(1)..range.end).len()).sum()
}
