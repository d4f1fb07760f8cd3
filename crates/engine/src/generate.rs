//! Generates answers in steps. Requests join and leave a running batch, which reads the weights once for all of them.

use crate::WorkerError;
use crate::lora::Adapter;
use crate::model::{DecodeCache, Decoder};
use crate::packed::{Prefix, check_ids};
use crate::progress::Progress;
use crate::sampling::{Chooser, Sampling};
use ballast_kernels::Backend;

/// Number of prompt tokens that are computed together: enough for fast products, and no more memory than training needs.
const PROMPT_TOKENS: usize = 1024;

/// How an answer is chosen, and when it ends. It also ends when the model has no more positions.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    /// Maximum number of new tokens.
    pub max_new_tokens: usize,
    /// Ids that end an answer. The last one is part of the answer.
    pub stop_ids: &'a [u32],
    /// `None` for the most probable token at each position, the lowest id among equals.
    pub sampling: Option<Sampling>,
}

/// What a step adds to an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Output {
    /// The number that [`Generator::add`] returned.
    pub request: usize,
    /// The next token; `None` for a request that has no room for any.
    pub token: Option<u32>,
    /// Whether the answer is complete. The request has then left the batch.
    pub finished: bool,
}

/// A batch of answers of one model.
pub struct Generator<'a, B: Backend> {
    decoder: &'a Decoder<B>,
    adapter: Option<&'a Adapter<'a, B>>,
    progress: &'a Progress,
    /// In the order in which they were added.
    requests: Vec<Request<B>>,
    added: usize,
}

struct Request<B: Backend> {
    number: usize,
    /// The tokens that its cache does not have yet: the prompt, later the newest token of the answer.
    unread: Vec<u32>,
    has_begun: bool,
    cache: DecodeCache<B>,
    chooser: Chooser,
    stop_ids: Vec<u32>,
    /// Number of tokens that it may still get.
    room: usize,
}

impl<'a, B: Backend> Generator<'a, B> {
    /// An empty batch. Without an adapter, the base model answers.
    pub fn new(decoder: &'a Decoder<B>, adapter: Option<&'a Adapter<'a, B>>, progress: &'a Progress) -> Self {
        Self { decoder, adapter, progress, requests: Vec::new(), added: 0 }
    }

    /// Adds a request, which the next step begins. Returns its number; they count from 0.
    ///
    /// # Errors
    /// When the prompt does not fit the model, the sampling is impossible, or the device is out of memory.
    pub fn add(&mut self, prompt: &[u32], settings: Settings<'_>) -> Result<usize, WorkerError> {
        let architecture = self.decoder.architecture();
        check_ids(prompt, architecture).map_err(WorkerError::task)?;
        let chooser = match settings.sampling {
            None => Chooser::Greedy,
            Some(sampling) if sampling.temperature > 0.0 && sampling.top_p > 0.0 => Chooser::sampled(sampling, prompt),
            Some(_) => return Err(WorkerError::task("temperature and top_p must be above 0")),
        };
        let room = settings.max_new_tokens.min(architecture.max_positions.saturating_sub(prompt.len()));
        let (number, cache) = (self.added, self.decoder.cache(prompt.len() + room)?);
        let (unread, stop_ids) = (prompt.to_vec(), settings.stop_ids.to_vec());
        self.requests.push(Request { number, unread, has_begun: false, cache, chooser, stop_ids, room });
        self.added += 1;
        Ok(number)
    }

    /// Takes a request out of the batch, if it is still there, and frees its cache.
    pub fn cancel(&mut self, request: usize) {
        self.requests.retain(|other| other.number != request);
    }

    /// Whether all requests are finished or cancelled.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Gives every request its next token.
    ///
    /// # Errors
    /// When the device fails. All requests are then cancelled.
    pub fn step(&mut self) -> Result<Vec<Output>, WorkerError> {
        let mut requests = std::mem::take(&mut self.requests);
        let without_room = requests.extract_if(.., |request| request.room == 0);
        let mut outputs: Vec<_> =
            without_room.map(|request| Output { request: request.number, token: None, finished: true }).collect();
        let begun = requests.partition_point(|request| request.has_begun);
        let (running, mut new) = requests.split_at_mut(begun);
        if !running.is_empty() {
            let last: Vec<u32> = running.iter().flat_map(|request| &request.unread).copied().collect();
            let logits = self.decoder.continue_sequences(&last, &mut caches(running), self.adapter, self.progress)?;
            outputs.extend(self.choose(running, &logits));
        }
        let prompts: Vec<Vec<u32>> = new.iter_mut().map(|request| std::mem::take(&mut request.unread)).collect();
        let prompts: Vec<&[u32]> = prompts.iter().map(Vec::as_slice).collect();
        let shared = Prefix::on(self.decoder).shared(common_prefix(&prompts), prompts.iter().map(|ids| ids.len()));
        for together in groups(&prompts, shared) {
            let beginning;
            (beginning, new) = new.split_at_mut(together.len());
            let logits =
                self.decoder.begin_sequences(together, shared, &mut caches(beginning), self.adapter, self.progress)?;
            outputs.extend(self.choose(beginning, &logits));
        }
        requests.retain(|request| request.room > 0);
        self.requests = requests;
        Ok(outputs)
    }

    /// Chooses the next token of each request from its row of the logits.
    fn choose(&self, requests: &mut [Request<B>], logits: &[f32]) -> Vec<Output> {
        let rows = logits.chunks_exact(self.decoder.architecture().vocab_size);
        let next = requests.iter_mut().zip(rows).map(|(request, logits)| {
            let token = request.chooser.choose(logits);
            request.room = if request.stop_ids.contains(&token) { 0 } else { request.room - 1 };
            (request.unread, request.has_begun) = (vec![token], true);
            Output { request: request.number, token: Some(token), finished: request.room == 0 }
        });
        next.collect()
    }
}

fn caches<B: Backend>(requests: &mut [Request<B>]) -> Vec<&mut DecodeCache<B>> {
    requests.iter_mut().map(|request| &mut request.cache).collect()
}

/// The whole answers to several prompts, which are generated together.
///
/// # Errors
/// As [`Generator::add`] and [`Generator::step`].
pub fn generate_each<B: Backend>(
    decoder: &Decoder<B>,
    adapter: Option<&Adapter<'_, B>>,
    prompts: &[&[u32]],
    settings: Settings<'_>,
    progress: &Progress,
) -> Result<Vec<Vec<u32>>, WorkerError> {
    let mut generator = Generator::new(decoder, adapter, progress);
    prompts.iter().try_for_each(|prompt| generator.add(prompt, settings).map(drop))?;
    let mut answers = vec![Vec::new(); prompts.len()];
    while !generator.is_idle() {
        generator.step()?.into_iter().for_each(|output| answers[output.request].extend(output.token));
    }
    Ok(answers)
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
