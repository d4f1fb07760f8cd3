//! Decides which values are measured around a step, and cuts the sequences for them.

use ballast_data::PartLimits;
use ballast_proto::v1::{GenerateBatchTask, Measurements, MicroBatch, Sequence, TokenRange};
use ballast_runfile::{Keep, RunFile};
use ballast_storage::checkpoint::sha256_hex;
use prost::Message;

/// Maximum number of prompts that are computed together. Their logits need memory for the whole vocabulary.
const PROMPTS_TOGETHER: usize = 8;

/// Prompts that the model should refuse.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Watch {
    /// Token ids of the prompts, up to the beginning of the answer.
    pub prompts: Vec<Vec<u32>>,
    /// Tokens with which refusals begin.
    pub refusal_ids: Vec<u32>,
}

/// The values to measure during a run.
pub(crate) struct Schedule {
    /// Number of steps between measurements of held-out loss and answers; 0 for none.
    eval_every: u64,
    /// Number of steps between measurements of refusals; 0 for none.
    refusal_every: u64,
    /// Whether every measurement of the held-out loss needs a checkpoint.
    keep_best: bool,
    total_steps: u64,
    heldout: Vec<MicroBatch>,
    prompts: Vec<MicroBatch>,
    refusal_ids: Vec<u32>,
    answers: Vec<GenerateBatchTask>,
}

impl Schedule {
    pub(crate) fn new(
        run: &RunFile,
        total_steps: u64,
        heldout: &[Sequence],
        watch: &Watch,
        answers: Vec<GenerateBatchTask>,
    ) -> Self {
        let tokens = run.train.micro_batch_tokens as usize;
        let eval_every = if heldout.is_empty() && answers.is_empty() { 0 } else { run.eval.every };
        // The last token stands for the answer.
        let opening = watch.refusal_ids.first().copied();
        let prompts = (0..).zip(&watch.prompts).map(|(sample, ids)| {
            let end = u32::try_from(ids.len()).unwrap_or(u32::MAX - 1);
            let token_ids = ids.iter().copied().chain(opening).collect();
            Sequence { sample, token_ids, loss: vec![TokenRange { start: end, end: end + 1 }], weights: Vec::new() }
        });
        Self {
            eval_every,
            refusal_every: if watch.prompts.is_empty() { 0 } else { run.safety.every },
            keep_best: run.train.keep == Keep::Best,
            total_steps,
            heldout: micro_batches(
                if eval_every > 0 { heldout } else { &[] },
                PartLimits { prompts: usize::MAX, tokens },
            ),
            prompts: micro_batches(&prompts.collect::<Vec<_>>(), PartLimits { prompts: PROMPTS_TOGETHER, tokens }),
            refusal_ids: watch.refusal_ids.clone(),
            answers,
        }
    }

    /// Whether the state after this step must have a checkpoint, because it may become the result.
    pub(crate) fn needs_checkpoint(&self, step: u64) -> bool {
        self.keep_best && self.evaluates_after(step)
    }

    /// The measurements around a step; `None` when there are none. The initial state is measured before the first step.
    pub(crate) fn around(&self, step: u64, checkpoint_after: bool) -> Option<Measurements> {
        let before = step == 1;
        let evaluates = self.eval_every > 0 && (before || self.evaluates_after(step));
        let due = step.is_multiple_of(self.refusal_every.max(1)) || checkpoint_after;
        let refusal = self.refusal_every > 0 && (before || due);
        let after = self.evaluates_after(step) || self.refusal_every > 0 && due;
        (evaluates || refusal).then(|| Measurements {
            before,
            after,
            heldout: if evaluates { self.heldout.clone() } else { Vec::new() },
            prompts: if refusal { self.prompts.clone() } else { Vec::new() },
            refusal_ids: if refusal { self.refusal_ids.clone() } else { Vec::new() },
            answers: if evaluates { self.answers.clone() } else { Vec::new() },
            rank: 0,
            world_size: 1,
        })
    }

    /// SHA-256 (hex) of all that is measured; `None` if nothing is.
    pub(crate) fn sha256(&self) -> Option<String> {
        let all = Measurements { after: false, ..self.around(1, false)? };
        Some(sha256_hex(&all.encode_to_vec()))
    }

    fn evaluates_after(&self, step: u64) -> bool {
        self.eval_every > 0 && (step.is_multiple_of(self.eval_every) || step == self.total_steps)
    }
}

fn micro_batches(sequences: &[Sequence], limits: PartLimits) -> Vec<MicroBatch> {
    let parts = (0..).zip(limits.cut(sequences, |sequence| sequence.token_ids.len()));
    parts.map(|(index, part)| MicroBatch { index, sequences: part.to_vec(), ..MicroBatch::default() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(run: &RunFile) -> Schedule {
        let heldout: Vec<_> = [3, 4, 9, 2].map(|n| Sequence { token_ids: vec![1; n], ..Sequence::default() }).into();
        let watch = Watch { prompts: vec![vec![5, 6], vec![7]], refusal_ids: vec![40, 41] };
        Schedule::new(run, 25, &heldout, &watch, vec![GenerateBatchTask::default()])
    }

    #[test]
    fn sequences_are_cut_by_tokens_alone() {
        let mut run = RunFile::default();
        (run.eval.every, run.train.micro_batch_tokens) = (10, 8);
        let measured = schedule(&run).around(10, false).unwrap();
        let sizes: Vec<_> = measured.heldout.iter().map(|batch| batch.sequences.len()).collect();
        assert_eq!(sizes, [2, 1, 1]);
        let [batch] = &measured.prompts[..] else { panic!("{:?}", measured.prompts) };
        assert_eq!(batch.sequences[0].token_ids, [5, 6, 40]);
        assert_eq!(batch.sequences[1].loss, [TokenRange { start: 1, end: 2 }]);
    }

    #[test]
    fn a_step_is_measured_when_it_is_due() {
        let mut run = RunFile::default();
        (run.eval.every, run.safety.every) = (10, 4);
        let schedule = schedule(&run);
        let around = |step, checkpoint| {
            let of = schedule.around(step, checkpoint)?;
            assert_eq!(of.answers.is_empty(), of.heldout.is_empty());
            Some((of.before, of.after, !of.heldout.is_empty(), !of.prompts.is_empty()))
        };
        assert_eq!(around(1, false), Some((true, false, true, true)));
        assert_eq!((around(2, false), around(2, true)), (None, Some((false, true, false, true))));
        assert_eq!(around(4, false), Some((false, true, false, true)));
        assert_eq!(around(10, false), Some((false, true, true, false)));
        assert_eq!(around(25, true), Some((false, true, true, true)), "the last step");
        assert!(!schedule.needs_checkpoint(10));
    }

    #[test]
    fn without_settings_nothing_is_measured() {
        let schedule = Schedule::new(&RunFile::default(), 9, &[Sequence::default()], &Watch::default(), Vec::new());
        assert!((1..=9).all(|step| schedule.around(step, true).is_none()));
    }
}
