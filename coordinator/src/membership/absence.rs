//! Counts lost workers that may be replaced, and ends a run that has no ready worker for too long.

use super::{Effect, Phase, State, member::MemberState};
use ballast_common::{ErrorCode, Failure};
use std::{collections::BTreeMap, time::Duration};

/// Workers that are missing, with the time since when.
#[derive(Clone, Debug, Default)]
pub(super) struct Absence {
    /// Times at which workers were lost that have not been replaced yet, in order.
    lost: Vec<u64>,
    /// Times at which workers were last refused because the run was full, by name. Limited to the number of workers in
    /// the run.
    surplus: BTreeMap<String, u64>,
    /// When a worker was last ready.
    ready_at: u64,
}

impl Absence {
    /// Records a lost worker whose process may be restarted.
    pub(super) fn lost(&mut self, now: u64) {
        self.lost.push(now);
    }

    /// Records a worker that was refused because the run is full, and that may try again.
    pub(super) fn turned_away(&mut self, name: &str, most: usize, now: u64) {
        if self.surplus.len() < most || self.surplus.contains_key(name) {
            self.surplus.insert(name.to_owned(), now);
        }
    }

    /// Records a worker that has joined. Unless it was refused before, it probably replaces the worker that was lost
    /// last.
    pub(super) fn has_come(&mut self, name: &str) {
        if self.surplus.remove(name).is_none() {
            self.lost.pop();
        }
    }
}

impl State {
    /// Number of workers that were lost or refused since then and have not joined again.
    #[must_use]
    pub fn missed_since(&self, since: u64) -> usize {
        let Absence { lost, surplus, .. } = &self.absence;
        lost.iter().chain(surplus.values()).filter(|at| **at >= since).count()
    }

    /// Whether a worker was admitted but has not opened its session yet.
    #[must_use]
    pub fn awaits_session(&self) -> bool {
        self.members.values().any(|member| member.state == MemberState::Admitted)
    }

    /// Ends the run if no worker has been ready for too long.
    pub(super) fn give_up_waiting(&mut self, now: u64, out: &mut Vec<Effect>) {
        if self.phase != Phase::Gathering || self.members.ready() > 0 || !self.saving.is_empty() {
            self.absence.ready_at = now;
            return;
        }
        let Some(limit) = self.settings.idle_ms.filter(|limit| now.saturating_sub(self.absence.ready_at) >= *limit)
        else {
            return;
        };
        let then = match self.checkpoint {
            Some(step) => format!(", and start the run again to resume from the checkpoint of step {step}"),
            None => String::new(),
        };
        let message = format!(
            "no worker was ready for {:?} (cluster.idle_ms), {} were loading: see why they do not come{then}",
            Duration::from_millis(limit),
            self.members.len()
        );
        self.fail(Failure::new(ErrorCode::NoWorkers, message), out);
    }
}
