//! Counts events of simulations.

use std::ops::AddAssign;

/// Events of a simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventCounts {
    pub(crate) milliseconds: u64,
    pub(crate) steps: u64,
    pub(crate) generations: u64,
    pub(crate) rewinds: u64,
    pub(crate) kills: u64,
    pub(crate) hangs: u64,
    pub(crate) drains: u64,
    pub(crate) coordinator_kills: u64,
    pub(crate) coordinator_leaves: u64,
    pub(crate) power_cuts: u64,
    pub(crate) partitions: u64,
    pub(crate) one_way: u64,
    pub(crate) held: u64,
    pub(crate) full_disks: u64,
    pub(crate) clock_jumps: u64,
    pub(crate) checkpoints_loaded: u64,
    pub(crate) retries: u64,
}

impl AddAssign for EventCounts {
    fn add_assign(&mut self, other: Self) {
        self.milliseconds += other.milliseconds;
        self.steps += other.steps;
        self.generations += other.generations;
        self.rewinds += other.rewinds;
        self.kills += other.kills;
        self.hangs += other.hangs;
        self.drains += other.drains;
        self.coordinator_kills += other.coordinator_kills;
        self.coordinator_leaves += other.coordinator_leaves;
        self.power_cuts += other.power_cuts;
        self.partitions += other.partitions;
        self.one_way += other.one_way;
        self.held += other.held;
        self.full_disks += other.full_disks;
        self.clock_jumps += other.clock_jumps;
        self.checkpoints_loaded += other.checkpoints_loaded;
        self.retries += other.retries;
    }
}

impl EventCounts {
    /// The counts as JSON, with the number of simulations that violated an invariant. Events of those are not counted.
    pub(crate) fn line(&self, first: u64, runs: u64, violations: usize) -> String {
        serde_json::json!({
            "measure": "simulated clusters", "seed": first, "runs": runs, "violations": violations,
            "simulated_seconds": self.milliseconds / 1000, "steps_of_workers": self.steps,
            "generations": self.generations, "rewinds": self.rewinds, "kills": self.kills, "hangs": self.hangs,
            "drains": self.drains, "coordinator_kills": self.coordinator_kills,
            "coordinator_leaves": self.coordinator_leaves, "power_cuts": self.power_cuts,
            "partitions": self.partitions, "one_way": self.one_way, "held": self.held,
            "full_disks": self.full_disks, "clock_jumps": self.clock_jumps,
            "checkpoints_loaded": self.checkpoints_loaded, "retries": self.retries,
        })
        .to_string()
    }

    /// Otherwise this world is too kind.
    pub(crate) fn assert_all_faults_occurred(&self, runs: u64) {
        assert!(self.generations > 3 * runs && self.rewinds > 0, "{self:?}");
        assert!(self.kills > runs && self.hangs > 0 && self.drains > 0 && self.held > 0, "{self:?}");
        assert!(self.coordinator_kills > 0 && self.coordinator_leaves > 0 && self.power_cuts > 0, "{self:?}");
        assert!(self.partitions > 0 && self.one_way > 0 && self.clock_jumps > 0, "{self:?}");
        assert!(self.checkpoints_loaded > runs, "{self:?}");
    }
}
