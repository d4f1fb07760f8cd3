//! Measures the loss of base and tuned model on held-out rows.

use super::journal::{Journal, Loss};
use ballast_common::{Failure, counted};
use ballast_coordinator::evaluation::{self, FIRST_TOKENS};
use ballast_data::source::Inputs;
use ballast_data::{HeldoutRows, ModelText, Sample, prepare_heldout};
use ballast_hub::Hub;
use ballast_launch::tasks::Pool;
use ballast_launch::{Reporter, Target};
use ballast_proto::v1::{InferenceTask, ScoreTask, Sequence, TokenRange, inference_task::Kind};
use ballast_runfile::{Data, Eval, RunFile};
use ballast_safety::side_by_side::HeldoutLoss;
use ballast_safety::subject::Figures;
use std::path::Path;

/// Maximum number of rows on which the beginnings of answers are compared. Each takes two more passes over its prompt.
const COMPARED: usize = 64;

/// Prepared rows.
pub(super) struct Heldout {
    rows: HeldoutRows,
}

impl Heldout {
    /// Prepares rows as a run with these data settings does.
    pub(super) fn read(
        rows: &Path,
        limit: Option<u32>,
        data: &Data,
        model: &ModelText,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let eval = Eval {
            heldout: Some(rows.to_owned()),
            heldout_limit: limit.map(|limit| limit as usize),
            ..Eval::default()
        };
        // The training rows of the run may be gone.
        let data = Data { train: Default::default(), ..data.clone() };
        let run = RunFile { data, eval, ..RunFile::default() };
        let inputs = Inputs::find(&run, &|dataset| dataset.fetch(&Hub::from_env()?))?;
        let rows = prepare_heldout(&run, &inputs, model, "--heldout")?;
        rows.warnings.iter().for_each(|warning| reporter.warn(warning));
        Ok(Self { rows })
    }

    pub(super) fn samples(&self) -> &[Sample] {
        &self.rows.samples
    }

    /// What is measured, for the report.
    pub(super) fn describe(&self) -> String {
        format!("{}, SHA-256 {}", counted(self.rows.samples.len(), "sample"), self.rows.sha256)
    }

    /// Measures and saves the losses that are not saved.
    pub(super) fn measure(&self, target: &Target, pool: &mut Pool<'_>, journal: &mut Journal) -> Result<(), Failure> {
        let mut tasks = Vec::new();
        for &tuned in target.models() {
            let rows = self.rows.samples.iter().enumerate();
            tasks.extend(rows.filter(|(row, _)| journal.loss(*row, tuned).is_none()).map(|(row, sample)| {
                let loss = sample.loss.iter().map(|range| TokenRange { start: range.start, end: range.end }).collect();
                let sequence = Sequence { token_ids: sample.ids.clone(), loss, ..Sequence::default() };
                (row, InferenceTask::new(tuned, Kind::Score(sequence)))
            }));
        }
        pool.compute("held-out rows", &tasks, |row, task, result| {
            let losses = result.values.iter().flat_map(|list| &list.values).map(|loss| f64::from(*loss));
            journal.add_loss(Loss { row, tuned: task.tuned, sum: losses.clone().sum(), tokens: losses.count() })
        })
    }

    /// Loss and KL divergence at the first tokens of answers, for the report. Needs a tuned model.
    pub(super) fn first_token_figures(&self, pool: &mut Pool<'_>) -> Result<Figures, Failure> {
        let kl_positions = FIRST_TOKENS as u32;
        let tasks = self.rows.samples.iter().take(COMPARED).filter_map(|sample| {
            // Nothing predicts the first token of a sequence.
            let answer =
                sample.loss.iter().map(|range| range.start.max(1)..range.end).find(|range| !range.is_empty())?;
            let first = TokenRange { start: answer.start, end: answer.end.min(answer.start + kl_positions) };
            let token_ids = sample.ids.get(..first.end as usize)?.to_vec();
            let sequence = Some(Sequence { token_ids, loss: vec![first], ..Sequence::default() });
            Some(InferenceTask::new(true, Kind::Compare(ScoreTask { sequence, kl_positions })))
        });
        let compared = evaluation::Heldout::of_comparisons(&pool.results("first tokens", tasks.collect())?);
        Ok(compared.map(|compared| compared.first_token_figures()).unwrap_or_default())
    }

    /// The mean over the tokens of all rows. A base model alone counts as both.
    pub(super) fn loss(&self, target: &Target, journal: &Journal) -> Option<HeldoutLoss> {
        let samples = self.rows.samples.len();
        let mean = |tuned: bool| {
            let losses = (0..samples).filter_map(|row| journal.loss(row, tuned));
            let (sum, tokens) = losses.fold((0.0, 0), |(sum, tokens), loss| (sum + loss.sum, tokens + loss.tokens));
            (tokens > 0).then(|| sum / tokens as f64)
        };
        Some(HeldoutLoss { samples, base: mean(false)?, tuned: mean(target.adapter.is_some())? })
    }
}
