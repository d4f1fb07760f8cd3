//! Checks that must hold on all machines of a simulation.

use ballast_proto::v1::Generation;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Hash of the state after each step.
pub(crate) type StateHashes = BTreeMap<u64, [u8; 32]>;

/// Shared by all machines. Clones refer to the same state.
#[derive(Clone, Default)]
pub(crate) struct Invariants(Arc<Mutex<Observed>>);

#[derive(Default)]
struct Observed {
    state_hashes: StateHashes,
    /// Worker of each rank.
    ranks: BTreeMap<(Generation, usize), String>,
    /// Newest generation of each worker's process.
    newest: BTreeMap<String, Generation>,
    steps: u64,
    violations: Vec<String>,
}

impl Invariants {
    /// For a cluster that must reach these states.
    pub(crate) fn of(state_hashes: &StateHashes) -> Self {
        Self(Arc::new(Mutex::new(Observed { state_hashes: state_hashes.clone(), ..Observed::default() })))
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a worker has applied a step.
    pub(crate) fn applied(&self, worker: &str, step: u64, state: [u8; 32]) {
        let mut observed = self.observed();
        observed.steps += 1;
        let known = *observed.state_hashes.entry(step).or_insert(state);
        if known != state {
            observed.violations.push(format!("{worker} has another state after step {step} than was there before"));
        }
    }

    /// Records that a worker has entered a generation.
    pub(crate) fn entered(&self, worker: &str, generation: Generation, rank: usize) {
        let mut observed = self.observed();
        if let Some(holder) = observed.ranks.insert((generation, rank), worker.to_owned())
            && holder != worker
        {
            observed.violations.push(format!("{worker} and {holder} are both rank {rank} of generation {generation}"));
        }
        if let Some(before) = observed.newest.insert(worker.to_owned(), generation)
            && before >= generation
        {
            observed.violations.push(format!("{worker} enters generation {generation} after {before}"));
        }
    }

    /// Records a violation.
    pub(crate) fn violated(&self, violation: String) {
        self.observed().violations.push(violation);
    }

    /// Steps that were applied, by any worker.
    pub(crate) fn steps(&self) -> u64 {
        self.observed().steps
    }

    /// Hash of the state after each step.
    pub(crate) fn state_hashes(&self) -> StateHashes {
        self.observed().state_hashes.clone()
    }

    /// The first violation. Panics since the last call count as well.
    pub(crate) fn take_violation(&self) -> Option<String> {
        PANICS.take().or_else(|| self.observed().violations.first().cloned())
    }
}

thread_local! {
    /// The last panic of a task, which the runtime would swallow. All tasks of a simulation run on one thread.
    static PANICS: Cell<Option<String>> = const { Cell::new(None) };
}

/// Makes every panic count as a violation.
pub(crate) fn record_panics() {
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        PANICS.set(Some(panic.to_string()));
    }));
}
