//! Generates answers with cached keys and values.

use crate::WorkerError;
use crate::lora::Adapter;
use crate::model::{DecodeCache, Decoder};
use crate::packed::Prefix;
use crate::progress::Progress;
use crate::sampling::{Chooser, Sampling};
use ballast_kernels::Backend;

/// Number of prompt tokens that are computed together: enough for fast products, and no more memory than training needs.
const PROMPT_TOKENS: usize = 1024;

/// Conditions that end an answer.
#[derive(Clone, Copy, Debug)]
pub struct Limits<'a> {
    /// Maximum number of new tokens.
    pub max_new_tokens: usize,
    /// Ids that end an answer. The last one is part of the result.
    pub stop_ids: &'a [u32],
}

/// Continues `prompt` with the most probable token at each position (the lowest id among equals). Without an adapter, the base model is
/// used. Ends early if the model has no more positions.
///
/// # Errors
/// When the device fails.
pub fn greedy<B: Backend>(
    decoder: &Decoder<B>,
    adapter: Option<&Adapter<'_, B>>,
    prompt: &[u32],
    limits: Limits<'_>,
    progress: &Progress,
) -> Result<Vec<u32>, WorkerError> {
    let room = decoder.architecture().max_positions.saturating_sub(prompt.len());
    let wanted = limits.max_new_tokens.min(room);
    let mut generated = Vec::with_capacity(wanted);
    let mut cache = decoder.cache(prompt.len() + wanted)?;
    let mut new = prompt.to_vec();
    while generated.len() < wanted {
        let token = Chooser::Greedy.choose(&decoder.continue_sequence(&new, &mut cache, adapter, progress)?);
        generated.push(token);
        if limits.stop_ids.contains(&token) {
            break;
        }
        new = vec![token];
    }
    Ok(generated)
}

/// [`greedy`] for several prompts at once. Each step reads the weights only once for all of them.
///
/// # Errors
/// When the device fails.
pub fn greedy_each<B: Backend>(
    decoder: &Decoder<B>,
    adapter: Option<&Adapter<'_, B>>,
    prompts: &[&[u32]],
    limits: Limits<'_>,
    progress: &Progress,
) -> Result<Vec<Vec<u32>>, WorkerError> {
    let prompts = prompts.iter().map(|prompt| (*prompt, Chooser::Greedy));
    generate_each(decoder, adapter, prompts.collect(), limits, progress)
}

/// Random answers to several prompts at once.
///
/// # Errors
/// When the device fails.
pub fn sample_each<B: Backend>(
    decoder: &Decoder<B>,
    adapter: Option<&Adapter<'_, B>>,
    prompts: &[&[u32]],
    sampling: Sampling,
    limits: Limits<'_>,
    progress: &Progress,
) -> Result<Vec<Vec<u32>>, WorkerError> {
    let prompts = prompts.iter().map(|prompt| (*prompt, Chooser::sampled(sampling, prompt)));
    generate_each(decoder, adapter, prompts.collect(), limits, progress)
}

fn generate_each<B: Backend>(
    decoder: &Decoder<B>,
    adapter: Option<&Adapter<'_, B>>,
    prompts: Vec<(&[u32], Chooser)>,
    limits: Limits<'_>,
    progress: &Progress,
) -> Result<Vec<Vec<u32>>, WorkerError> {
    let vocabulary = decoder.architecture().vocab_size;
    let mut answers = vec![Vec::new(); prompts.len()];
    let mut unfinished = Vec::with_capacity(prompts.len());
    let mut texts = Vec::with_capacity(prompts.len());
    for (answer, (prompt, chooser)) in answers.iter_mut().zip(prompts) {
        let room = decoder.architecture().max_positions.saturating_sub(prompt.len());
        let wanted = limits.max_new_tokens.min(room);
        if wanted > 0 {
            let cache = decoder.cache(prompt.len() + wanted)?;
            unfinished.push(UnfinishedAnswer { answer, cache, chooser, wanted });
            texts.push(prompt);
        }
    }
    let mut begun = 0;
    let shared = Prefix::on(&**decoder.backend()).shared(common_prefix(&texts), texts.iter().map(|ids| ids.len()));
    for together in groups(&texts, shared) {
        let beginning = &mut unfinished[begun..begun + together.len()];
        let mut caches: Vec<_> = beginning.iter_mut().map(|unfinished| &mut unfinished.cache).collect();
        let logits = decoder.begin_sequences(together, shared, &mut caches, adapter, progress)?;
        for (unfinished, logits) in beginning.iter_mut().zip(logits.chunks_exact(vocabulary)) {
            unfinished.answer.push(unfinished.chooser.choose(logits));
        }
        begun += together.len();
    }
    loop {
        unfinished.retain(|unfinished| unfinished.continues(limits.stop_ids));
        if unfinished.is_empty() {
            return Ok(answers);
        }
        let last: Vec<u32> = unfinished.iter().filter_map(|unfinished| unfinished.answer.last().copied()).collect();
        let mut caches: Vec<_> = unfinished.iter_mut().map(|unfinished| &mut unfinished.cache).collect();
        let logits = decoder.continue_sequences(&last, &mut caches, adapter, progress)?;
        for (unfinished, logits) in unfinished.iter_mut().zip(logits.chunks_exact(vocabulary)) {
            unfinished.answer.push(unfinished.chooser.choose(logits));
        }
    }
}

/// Number of tokens with which all prompts begin. At least one token of each remains.
fn common_prefix(prompts: &[&[u32]]) -> usize {
    let common = |prompt: &&[u32]| {
        let same = prompt.iter().zip(prompts[0]).take_while(|(one, other)| one == other).count();
        same.min(prompt.len().saturating_sub(1))
    };
    prompts.iter().map(common).min().unwrap_or(0)
}

/// Divides prompts into groups of at most [`PROMPT_TOKENS`] after the `shared` ones, or of one prompt.
fn groups<'a, 'b>(prompts: &'a [&'b [u32]], shared: usize) -> Vec<&'a [&'b [u32]]> {
    let (mut groups, mut start, mut tokens) = (Vec::new(), 0, 0);
    for (at, prompt) in prompts.iter().enumerate() {
        if at > start && tokens + prompt.len() - shared > PROMPT_TOKENS {
            groups.push(&prompts[start..at]);
            (start, tokens) = (at, 0);
        }
        tokens += prompt.len() - shared;
    }
    groups.push(&prompts[start..]);
    groups.retain(|group| !group.is_empty());
    groups
}

/// An unfinished answer.
struct UnfinishedAnswer<'a, B: Backend> {
    answer: &'a mut Vec<u32>,
    cache: DecodeCache<B>,
    chooser: Chooser,
    wanted: usize,
}

impl<B: Backend> UnfinishedAnswer<'_, B> {
    fn continues(&self, stop_ids: &[u32]) -> bool {
        self.answer.len() < self.wanted && self.answer.last().is_some_and(|last| !stop_ids.contains(last))
    }
}
