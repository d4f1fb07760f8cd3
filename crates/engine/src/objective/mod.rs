//! Training objectives: what each stream of a run minimizes.
//!
//! An objective runs the forward passes that it needs ([`Passes`]) and returns a [`Loss`]. Scalar functions come from `libm`, which gives the
//! same bits on every machine.

mod anchor;
mod constrained;
mod dpo;
mod emd;
mod mixture;
mod passes;
mod sft;
mod unlearning;
mod unlikelihood;

pub(crate) use passes::{Forward, Passes};

use crate::WorkerError;
use ballast_kernels::{Backend, Divergence, Emd};
use ballast_proto::v1::{self, RunSpec, Stream, StreamTotals, avoid, replay};

/// A function of a micro-batch that training minimizes.
pub(crate) trait Objective<B: Backend>: Send + Sync {
    /// The summed loss of a micro-batch. Passes of other models come first, while no activations are kept.
    fn loss(&mut self, passes: &mut Passes<'_, B>) -> Result<Loss<B>, WorkerError>;

    /// Number of terms over which a step takes the mean.
    fn terms(&self, step: &StreamTotals) -> u64 {
        step.loss_tokens
    }
}

/// The loss of a micro-batch with its gradient.
pub(crate) struct Loss<B: Backend> {
    /// The pass of the trained model.
    pub(crate) forward: Forward<B>,
    /// The terms to report: one for each scored row, unless [`Objective::terms`] counts something else.
    pub(crate) terms: Vec<f32>,
    /// With `factors`, the gradient with respect to the hidden states, `[N, H]`.
    pub(crate) d_hidden: B::Activations,
    /// A factor for each row of `d_hidden`.
    pub(crate) factors: Vec<f32>,
}

impl<B: Backend> Loss<B> {
    /// Applies a function to the term of every row. It returns its value and its derivative.
    fn map(mut self, function: impl Fn(f64) -> (f64, f64)) -> Self {
        for (term, factor) in self.terms.iter_mut().zip(&mut self.factors) {
            let (value, derivative) = function(f64::from(*term));
            (*term, *factor) = (value as f32, *factor * derivative as f32);
        }
        self
    }
}

/// The objective of each stream of a run.
pub(crate) struct Objectives<B: Backend> {
    /// By the number of the stream.
    of_streams: [Option<Box<dyn Objective<B>>>; Stream::ALL.len()],
    avoid_weight: f64,
}

impl<B: Backend> Objectives<B> {
    pub(crate) fn new(run: &RunSpec) -> Result<Self, WorkerError> {
        Ok(Self {
            of_streams: [Some(of_task(run)?), run.replay.map(of_replay), run.avoid.map(of_avoid)],
            avoid_weight: run.avoid.map_or(0.0, |avoid| avoid.weight),
        })
    }

    /// The objective of a stream, and the factor on the gradients of its micro-batches in a step with these totals.
    pub(crate) fn of(
        &mut self,
        stream: Stream,
        step: &[StreamTotals],
    ) -> Result<(&mut dyn Objective<B>, f32), WorkerError> {
        let missing = || WorkerError::RunSpec(format!("the stream {} has no objective", stream.name()));
        let objective = self.of_streams[stream as usize].as_deref_mut().ok_or_else(missing)?;
        let own = step.iter().find(|totals| totals.stream() == stream);
        let factor = own.map_or(1.0, |own| mixture::factor(own, objective.terms(own), step, self.avoid_weight));
        Ok((objective, factor))
    }

    pub(crate) fn into_each(self) -> impl Iterator<Item = Box<dyn Objective<B>>> {
        self.of_streams.into_iter().flatten()
    }
}

fn of_task<B: Backend>(run: &RunSpec) -> Result<Box<dyn Objective<B>>, WorkerError> {
    Ok(match run.objective() {
        v1::Objective::Unspecified | v1::Objective::Sft => Box::new(sft::Sft),
        v1::Objective::ConstrainedSft => Box::new(constrained::ConstrainedSft),
        v1::Objective::Dpo => Box::new(dpo::Dpo::new(run)?),
    })
}

fn of_replay<B: Backend>(replay: v1::Replay) -> Box<dyn Objective<B>> {
    let weight = replay.anchor as f32;
    match replay.divergence() {
        _ if weight == 0.0 => Box::new(sft::Sft),
        replay::Divergence::Mse => Box::new(anchor::Anchor { weight, divergence: Divergence::Mse }),
        replay::Divergence::Kl => Box::new(anchor::Anchor { weight, divergence: Divergence::Kl }),
    }
}

fn of_avoid<B: Backend>(avoid: v1::Avoid) -> Box<dyn Objective<B>> {
    match avoid.loss() {
        avoid::Loss::EmdLowerBound => Box::new(emd::SemanticEmd(Emd::LowerBound)),
        avoid::Loss::EmdExact => Box::new(emd::SemanticEmd(Emd::Exact)),
        avoid::Loss::Unlikelihood => Box::new(unlikelihood::Unlikelihood),
        avoid::Loss::Unlearning => Box::new(unlearning::Unlearning),
    }
}
