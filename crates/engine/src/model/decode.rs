//! Forward passes that continue a sequence, with what blocks have cached of it.

use super::context::{Past, Prompt};
use super::layer::LayerCache;
use super::{Batch, Decoder, Pass, Rows};
use crate::WorkerError;
use crate::lora::Adapter;
use crate::progress::Progress;
use ballast_kernels::{Backend, PackedLayout};

/// What all layers remember of one sequence.
pub struct DecodeCache<B: Backend> {
    pub(super) layers: Vec<LayerCache<B>>,
    tokens: u32,
}

impl<B: Backend> Decoder<B> {
    /// An empty cache for a sequence of up to `capacity` tokens.
    ///
    /// # Errors
    /// When the device is out of memory.
    pub fn cache(&self, capacity: usize) -> Result<DecodeCache<B>, WorkerError> {
        let layers = self.layers.iter().map(|layer| layer.cache(&self.backend, capacity));
        Ok(DecodeCache { layers: layers.collect::<Result<_, _>>()?, tokens: 0 })
    }

    /// Begins several sequences in empty caches. The prompts are computed together, and their first `shared` tokens only once: these are the
    /// same in all prompts, and fewer than any has. Returns the logits after each: `[sequences, vocab]`.
    ///
    /// # Errors
    /// When the device fails.
    pub fn begin_sequences(
        &self,
        prompts: &[&[u32]],
        shared: usize,
        caches: &mut [&mut DecodeCache<B>],
        adapter: Option<&Adapter<'_, B>>,
        progress: &Progress,
    ) -> Result<Vec<f32>, WorkerError> {
        let lengths: Vec<u32> = prompts.iter().map(|ids| ids.len() as u32).collect();
        let layout = PackedLayout::sharing(shared as u32, &lengths, &vec![0; prompts.len()]);
        let mut ids = prompts.first().map_or(Vec::new(), |prompt| prompt[..shared].to_vec());
        let (mut ends, mut places) = (Vec::new(), Vec::new());
        for prompt in prompts {
            let first = ids.len() as u32;
            ids.extend_from_slice(&prompt[shared..]);
            let rows: Vec<u32> = (0..shared as u32).chain(first..ids.len() as u32).collect();
            places.push(Prompt { tokens: prompt.len(), rows: self.backend.upload_indices(&rows)? });
            ends.push(ids.len() as u32 - 1);
        }
        let batch = Batch::new(&*self.backend, &ids, &layout)?;
        let pass = Pass { batch: &batch, adapter, progress };
        let last = Rows::new(&*self.backend, &ends, &layout)?;
        let past = Past::Empty(caches.iter_mut().map(|cache| &mut **cache).collect(), &places);
        let (hidden, _) = self.run_all(&pass, &last, past, &mut ())?;
        caches.iter_mut().zip(&lengths).for_each(|(cache, length)| cache.tokens += length);
        self.logits(&hidden, prompts.len())
    }

    /// Appends one id to each of several sequences and returns the logits after them: `[sequences, vocab]`.
    ///
    /// # Errors
    /// When the device fails.
    pub fn continue_sequences(
        &self,
        ids: &[u32],
        caches: &mut [&mut DecodeCache<B>],
        adapter: Option<&Adapter<'_, B>>,
        progress: &Progress,
    ) -> Result<Vec<f32>, WorkerError> {
        let positions: Vec<u32> = caches.iter().map(|cache| cache.tokens).collect();
        let layout = PackedLayout::continuing_each(&positions);
        let batch = Batch::new(&*self.backend, ids, &layout)?;
        let pass = Pass { batch: &batch, adapter, progress };
        let every: Vec<u32> = (0..ids.len() as u32).collect();
        let last = Rows::new(&*self.backend, &every, &layout)?;
        let past = Past::Cached(caches.iter_mut().map(|cache| &mut **cache).collect());
        let (hidden, _) = self.run_all(&pass, &last, past, &mut ())?;
        caches.iter_mut().for_each(|cache| cache.tokens += 1);
        self.logits(&hidden, ids.len())
    }

    /// The logits of `rows` hidden states: `[rows, vocab]`, row-major.
    ///
    /// # Errors
    /// When the device fails.
    pub fn logits(&self, hidden: &B::Activations, rows: usize) -> Result<Vec<f32>, WorkerError> {
        let mut logits = self.backend.reals(rows * self.architecture.vocab_size)?;
        self.backend.logits(hidden, self.head(), &mut logits)?;
        Ok(self.backend.read_reals(&logits)?)
    }
}
