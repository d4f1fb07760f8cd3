//! An aborted step ends at the next layer.

use super::support::{decoder, part, run_spec, sample, shard, trainer};
use ballast_basemodel::Hyperparameters;
use ballast_engine::WorkerError;
use ballast_engine::collective::{Collective, CollectiveError, SingleRank};
use std::cell::Cell;

const LAYERS: usize = 3;

/// One of two ranks. Its generation is aborted after a number of checks.
struct Aborted {
    after: u32,
    checks: Cell<u32>,
}

impl Collective for Aborted {
    fn rank(&self) -> usize {
        0
    }

    fn world_size(&self) -> usize {
        2
    }

    fn all_reduce_sum(&mut self, _: &mut [i64]) -> Result<(), CollectiveError> {
        Err(CollectiveError::Broken)
    }

    fn all_reduce_max(&mut self, _: &mut [i64]) -> Result<(), CollectiveError> {
        Err(CollectiveError::Broken)
    }

    fn all_reduce_sum_reals(&mut self, _: &mut [f32]) -> Result<(), CollectiveError> {
        Err(CollectiveError::Broken)
    }

    fn check_aborted(&self) -> Result<(), CollectiveError> {
        self.checks.set(self.checks.get() + 1);
        if self.checks.get() > self.after { Err(CollectiveError::Aborted("a worker is gone".into())) } else { Ok(()) }
    }
}

#[test]
fn an_aborted_step_ends_at_the_next_layer_and_changes_nothing() {
    let architecture = Hyperparameters { layers: LAYERS, ..Hyperparameters::tiny() }.describe();
    let decoder = decoder(&architecture, 1);
    let batch = |number| vec![sample(number, 6, 2, architecture.vocab_size)];
    let whole = shard(1, &[batch(1), batch(2), batch(3)]);
    let expected = trainer(&decoder, &run_spec()).step(&whole, &mut SingleRank).unwrap();

    let mut trainer = trainer(&decoder, &run_spec());
    let own = part(&whole, |index| index < 2);
    // The trainer checks before each micro-batch and after each layer. Aborts before the first micro-batch, and at the top layer of the
    // second.
    for (after, layers) in [(0, 0), (LAYERS as u32 + 2, 3 * LAYERS as u64)] {
        let before = trainer.progress().heartbeat().progress;
        let stepped = trainer.step(&own, &mut Aborted { after, checks: Cell::new(0) });
        assert!(matches!(stepped, Err(WorkerError::Collective(CollectiveError::Aborted(_)))), "{stepped:?}");
        // The start of the compute phase is a tick, too.
        assert_eq!(trainer.progress().heartbeat().progress - before, layers + 1);
    }
    assert_eq!(trainer.step(&whole, &mut SingleRank).unwrap().state_sha256, expected.state_sha256);
}
