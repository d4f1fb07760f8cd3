//! Ranks divide the measurements after a step.

use super::support::{decoder, run_spec, sample, shard, trainer};
use ballast_basemodel::Architecture;
use ballast_engine::collective::{Collective, CollectiveError};
use ballast_proto::v1::{GenerateBatchTask, Measured, Measurements, StepShard, Tokens};

/// The other of two ranks. It has no micro-batches, so the step's own sums stay as they are.
#[derive(Default)]
struct Peer {
    /// Its results; `None` if it is lost after the step.
    results: Option<Vec<i64>>,
    /// The operand of each sum.
    received: Vec<Vec<i64>>,
}

impl Collective for Peer {
    fn rank(&self) -> usize {
        0
    }

    fn world_size(&self) -> usize {
        2
    }

    fn all_reduce_sum(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        self.received.push(values.to_vec());
        if self.received.len() > 1 {
            let results = self.results.as_ref().ok_or(CollectiveError::Broken)?;
            values.iter_mut().zip(results).for_each(|(value, other)| *value += other);
        }
        Ok(())
    }

    fn all_reduce_max(&mut self, _: &mut [i64]) -> Result<(), CollectiveError> {
        Ok(())
    }

    fn all_reduce_sum_reals(&mut self, _: &mut [f32]) -> Result<(), CollectiveError> {
        Ok(())
    }
}

/// The values after a step, and the ticks of progress, of which each computed layer makes one.
fn measured(rank: u32, world_size: u32, peer: &mut Peer) -> (Vec<Measured>, u64) {
    let architecture = Architecture::tiny();
    let batches: Vec<_> = (0..21).map(|number| vec![sample(number, 6, 2, architecture.vocab_size)]).collect();
    let answer =
        |id| GenerateBatchTask { prompts: vec![Tokens { ids: vec![id, 2] }], max_new_tokens: 3, stop_ids: vec![] };
    let (heldout, answers) = (shard(1, &batches[1..]).micro_batches, vec![answer(1), answer(5)]);
    let measurements =
        Some(Measurements { after: true, heldout, answers, rank, world_size, ..Measurements::default() });
    let mut trainer = trainer(&decoder(&architecture, 1), &run_spec());
    let outcome = trainer.step(&StepShard { measurements, ..shard(1, &batches[..1]) }, peer).unwrap();
    (outcome.measured, trainer.progress().heartbeat().progress)
}

#[test]
fn two_ranks_halve_the_work_and_a_lost_one_costs_no_value() {
    let (alone, all_ticks) = measured(0, 1, &mut Peer::default());
    assert!(alone[0].heldout_loss.is_some() && alone[0].answers.iter().map(|said| said.ids.len()).eq([3, 3]));

    let mut lost = Peer::default();
    assert_eq!(measured(1, 2, &mut lost).0, alone);

    let (together, ticks) = measured(0, 2, &mut Peer { results: lost.received.pop(), ..Peer::default() });
    assert_eq!(together, alone);
    assert!(3 * ticks < 2 * all_ticks, "{ticks} of {all_ticks}");
}
