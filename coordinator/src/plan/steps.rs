//! Caches planned steps, because all ranks request and report the same ones.

use super::inputs::RunData;
use crate::membership::StepTotals;
use ballast_data::{
    plan::assign,
    streams::{StreamPart, Streams},
};
use ballast_proto::v1::{Sequence, Stream, StreamTotals};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

/// Number of cached steps. Usually this covers all steps from the slowest rank to the newest one sent.
const KEPT: usize = 8;

/// The plan with its most recently used steps.
pub(crate) struct Steps {
    plan: Streams,
    steps: Recent<u64, Step>,
    /// Distribution of micro-batches by step and number of ranks.
    shares: Recent<(u64, usize), Shares>,
}

/// A step with its totals over all ranks.
#[derive(Debug)]
pub(crate) struct Step {
    /// The task comes first. Micro-batches are numbered through all parts.
    pub(crate) parts: Vec<StreamPart>,
    pub(crate) streams: Vec<StreamTotals>,
    pub(crate) totals: StepTotals,
}

/// The micro-batches of each rank.
pub(crate) type Shares = Vec<Vec<usize>>;

impl Steps {
    pub(crate) fn new(plan: Streams) -> Self {
        Self { plan, steps: Recent::default(), shares: Recent::default() }
    }

    /// A step of the run; `None` outside of it.
    pub(crate) fn step(&self, step: u64, data: &RunData) -> Option<Arc<Step>> {
        self.steps.of(step, || Some(Step::new(self.plan.step(step)?, data)))
    }

    /// The distribution of a step's micro-batches among the ranks.
    pub(crate) fn shares(&self, step: u64, of: &Step, world_size: usize) -> Option<Arc<Shares>> {
        let costs = || of.parts.iter().flat_map(|part| &part.costs).copied().collect::<Vec<_>>();
        self.shares.of((step, world_size), || Some(assign(&costs(), world_size)))
    }
}

impl Step {
    fn new(parts: Vec<StreamPart>, data: &RunData) -> Self {
        let mut totals = StepTotals { loss_tokens: 0, tokens: 0, micro_batches: 0 };
        let mut streams = Vec::new();
        for StreamPart { stream, plan, .. } in &parts {
            let samples = || plan.micro_batches.iter().flatten();
            let sequences = || samples().flat_map(|sample| data.sequences(*stream, *sample));
            let loss_tokens = sequences().map(Sequence::loss_tokens).sum();
            streams.push(StreamTotals { stream: (*stream).into(), samples: samples().count() as u64, loss_tokens });
            totals.loss_tokens += loss_tokens;
            totals.tokens += sequences().map(|sequence| sequence.token_ids.len() as u64).sum::<u64>();
            totals.micro_batches += plan.micro_batches.len() as u32;
        }
        Self { parts, streams, totals }
    }

    /// The stream of a micro-batch, and its samples as indices into that stream.
    pub(crate) fn micro_batch(&self, mut index: usize) -> Option<(Stream, &[u32])> {
        for StreamPart { stream, plan, .. } in &self.parts {
            match plan.micro_batches.get(index) {
                Some(samples) => return Some((*stream, samples)),
                None => index -= plan.micro_batches.len(),
            }
        }
        None
    }
}

/// A cache of the newest values.
struct Recent<K, V>(Mutex<VecDeque<(K, Arc<V>)>>);

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: PartialEq, V> Recent<K, V> {
    /// The value for a key, computed if necessary. Other callers wait meanwhile, because all ranks request it at the
    /// same time.
    fn of(&self, key: K, make: impl FnOnce() -> Option<V>) -> Option<Arc<V>> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, value)) = kept.iter().find(|(of, _)| *of == key) {
            return Some(Arc::clone(value));
        }
        let value = Arc::new(make()?);
        kept.truncate(KEPT - 1);
        kept.push_front((key, Arc::clone(&value)));
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_value_is_made_once_while_it_is_among_the_newest() {
        let (recent, made) = (Recent::default(), Cell::new(0));
        let of = |key: usize| {
            let make = || {
                made.set(made.get() + 1);
                (key > 0).then_some(10 * key)
            };
            recent.of(key, make).map(|value| *value)
        };
        assert_eq!((of(1), of(1), made.get()), (Some(10), Some(10), 1));
        assert_eq!((of(0), of(0), made.get()), (None, None, 3), "what is not there is looked for again");
        (2..=KEPT).for_each(|key| assert_eq!(of(key), Some(10 * key)));
        assert_eq!((of(1), made.get()), (Some(10), KEPT + 2));
        of(KEPT + 1);
        assert_eq!((of(1), made.get()), (Some(10), KEPT + 4), "the oldest had to go");
    }
}
