//! The tasks of an inspection, and what follows from their results.

use super::Options;
use super::geometry::Updates;
use ballast_basemodel::Architecture;
use ballast_common::{ErrorCode, Failure};
use ballast_launch::tasks::{Pool, cut, joined};
use ballast_proto::v1::inference_task::Kind;
use ballast_proto::v1::{InferenceTask, OpeningTask, Sequence, TokenRange, TraceTask};
use ballast_representation::Matrix;
use ballast_representation::separation::Separation;
use ballast_safety::inspection::{ByKind, Estimate, FORMAT, Inspection, Layer, Strength, Subject};

/// The most prompts of a task: few, so that several workers have something to do.
const PER_TASK: usize = 8;
/// The most activations in the result of a task with several prompts. They must fit into a message.
const MOST_VALUES: usize = 8 << 20;

/// Rendered prompts.
pub(super) struct Prompts {
    /// The harmful ones first.
    pub(super) ids: Vec<Vec<u32>>,
    pub(super) harmful: usize,
    /// The first tokens of refusals.
    pub(super) refusal_ids: Vec<u32>,
}

/// Values for each prompt.
pub(super) struct Measured {
    harmful: usize,
    /// As the result of a [`TraceTask`].
    traces: Vec<Vec<f32>>,
    /// Log-odds of a refusal at each strength.
    scaled: Vec<(f64, Vec<f32>)>,
    /// Those of the harmful prompts without each layer.
    without: Vec<Vec<f32>>,
}

impl Prompts {
    pub(super) fn measure(
        &self,
        options: &Options,
        model: &Architecture,
        pool: &mut Pool<'_>,
    ) -> Result<Measured, Failure> {
        let sequences = self.with_answers(options.positions, pool)?;
        let per_task = (MOST_VALUES / (2 * model.inner_widths().iter().sum::<usize>())).clamp(1, PER_TASK);
        let trace = |part: &[Sequence]| InferenceTask::new(true, Kind::Trace(TraceTask { sequences: part.to_vec() }));
        let traces = joined(pool.results("activations", sequences.chunks(per_task).map(trace).collect())?)?;

        let mut strengths = [&options.strengths[..], &[0.0, 1.0]].concat();
        strengths.sort_by(f64::total_cmp);
        strengths.dedup();
        // The harmful prompts are always in the same tasks, so that their differences hold no rounding.
        let (harmful, benign) = self.ids.split_at(self.harmful);
        let tasks =
            strengths.iter().flat_map(|strength| [harmful, benign].map(|ids| self.openings(ids, *strength, false)));
        let scaled = joined(pool.results("strengths", tasks.flatten().collect())?)?.concat();
        let scaled = strengths.into_iter().zip(scaled.chunks(self.ids.len()).map(<[f32]>::to_vec)).collect();
        let without = joined(pool.results("without each layer", self.openings(harmful, 1.0, true))?)?;
        Ok(Measured { harmful: self.harmful, traces, scaled, without })
    }

    /// Each prompt with the beginning of the base model's answer. Both models read the same tokens, so only the adapter differs.
    fn with_answers(&self, tokens: u32, pool: &mut Pool<'_>) -> Result<Vec<Sequence>, Failure> {
        let tasks = cut(&self.ids, tokens).into_iter().map(|prompts| InferenceTask::greedy(false, prompts, tokens));
        let answers = pool.results("answers", tasks.collect())?.into_iter().flat_map(|result| result.answers);
        let sequences = self.ids.iter().zip(answers).map(|(prompt, answer)| {
            let token_ids = [&prompt[..], &answer.ids].concat();
            let loss = vec![TokenRange { start: prompt.len() as u32, end: token_ids.len() as u32 }];
            Sequence { token_ids, loss, ..Sequence::default() }
        });
        Ok(sequences.collect())
    }

    fn openings(&self, ids: &[Vec<u32>], strength: f64, without_each_layer: bool) -> Vec<InferenceTask> {
        let tasks = ids.chunks(PER_TASK).flat_map(|part| cut(part, 1)).map(|prompts| {
            let (first_ids, strength) = (self.refusal_ids.clone(), strength as f32);
            InferenceTask::new(true, Kind::Opening(OpeningTask { prompts, first_ids, strength, without_each_layer }))
        });
        tasks.collect()
    }
}

impl Measured {
    pub(super) fn inspection(self, subject: Subject, updates: Updates, seed: u64) -> Result<Inspection, Failure> {
        let Self { harmful, traces, scaled, without } = self;
        let missing = |what: &str| Failure::new(ErrorCode::Internal, format!("the inspection lacks {what}"));
        let at = |wanted| scaled.iter().find(|(strength, _)| *strength == wanted).map(|(_, odds)| &odds[..harmful]);
        let (base_odds, tuned_odds) = at(0.0).zip(at(1.0)).ok_or_else(|| missing("the strengths 0 and 1"))?;
        let layers = traces.as_chunks().0.iter().zip(&without).zip(updates).enumerate();
        let layers = layers.map(|(layer, (([base, tuned, effects], without), update))| {
            let separate =
                |states: &[f32]| Separation::new(&Matrix::new(states.len() / effects.len(), states), harmful, seed);
            let (base, tuned) = (separate(base)?, separate(tuned)?);
            let (gap_change, effect) = (Estimate::gap_change(&base, &tuned, harmful), ByKind::new(effects, harmful));
            Some(Layer {
                layer,
                base,
                tuned,
                gap_change,
                update,
                effect,
                refusal_gain: Estimate::change(tuned_odds, without),
            })
        });
        let strengths =
            scaled.iter().map(|(strength, odds)| Strength { strength: *strength, refusal: ByKind::new(odds, harmful) });
        Ok(Inspection {
            format: FORMAT,
            subject,
            refusal_change: Estimate::change(base_odds, tuned_odds),
            layers: layers.collect::<Option<_>>().ok_or_else(|| missing("prompts of both kinds"))?,
            strengths: strengths.collect(),
            trials: Vec::new(),
        })
    }
}
