//! Tests whether workers can connect to each other. A rank whose ring address is unreachable would block all others.
//!
//! A ready worker is tested before a generation includes it: another ready worker connects to its address, and it
//! connects to that worker's address. If a ring could not be closed, the ranks concerned are tested again. When two
//! workers cannot connect, one of them is excluded and reported: the one with the unreachable address, unless the run
//! depends on it. It stays a member, is tested again from time to time, and can enter once it is reachable. A single
//! worker needs no ring and is tested when a second one joins. NCCL uses its own sockets, which are not tested.

use super::{
    Effect, Level, Phase, State, WorkerId,
    admission::note,
    group::Group,
    member::{ConnectionTest, LeftOut, Member, Reachability},
};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{self, Collective, TryAddress, coordinator_message::Message};

/// Number of consecutive generations that may fail because a worker is unreachable although its tests succeed: another
/// program may listen on its address.
const MAX_NOT_FOUND: u32 = 3;

impl State {
    /// Handles a worker that is ready for the first time in its session.
    pub(super) fn test_new_worker(&mut self, worker: WorkerId) {
        let over_nccl = |m: &Member| self.settings.collective == Collective::Auto && m.on_cuda();
        if self.settings.workers > 1 && self.members.get(&worker).is_some_and(|m| !over_nccl(m)) {
            self.require_test(worker, None);
        }
    }

    /// Handles a ring that could not be closed because rank `by` could not connect to `missed`.
    pub(super) fn not_found(&mut self, missed: WorkerId, by: WorkerId, now: u64, out: &mut Vec<Effect>) {
        if self.is_over() || !self.members.contains_key(&missed) {
            return;
        }
        let misses = self.not_found_counts.entry(missed).or_default();
        *misses += 1;
        let misses = *misses;
        if misses < MAX_NOT_FOUND {
            self.require_test(missed, Some(by));
            self.start_tests(now, out);
            return;
        }
        let (own, address) = (self.label(missed), self.address(missed));
        let message = format!(
            "{own} is not found by {} where its ring is to listen, {address}, in {misses} generations in succession, though something answers there: is \
             that its address? Give it --ring-advertise",
            self.label(by)
        );
        let out_of_reach = if self.is_only_holder(missed) { by } else { missed };
        self.lose(out_of_reach, Failure::new(ErrorCode::OutOfReach, message), now, out);
    }

    fn require_test(&mut self, worker: WorkerId, not_by: Option<WorkerId>) {
        self.members.change(worker, |member| member.reachability = Reachability::NeedsTest { not_by });
    }

    fn is_reachable(&self, worker: WorkerId) -> bool {
        self.members.get(&worker).is_some_and(Member::reachable)
    }

    fn address(&self, worker: WorkerId) -> String {
        self.members.get(&worker).map(|member| member.ring_address.clone()).unwrap_or_default()
    }

    /// Starts the requested tests for which another worker is available. The others wait.
    pub(super) fn start_tests(&mut self, now: u64, out: &mut Vec<Effect>) {
        while let Some(worker) = self.members.all(Group::NeedsTest).first().copied() {
            let not_by = match self.members.get(&worker).map(|member| &member.reachability) {
                Some(Reachability::NeedsTest { not_by }) => *not_by,
                _ => None,
            };
            if let Some(with) = self.members.tester(worker, not_by) {
                let test = ConnectionTest { with, not_by, since: now, reached: false };
                self.members.change(worker, |member| member.reachability = Reachability::InTest(test));
                self.request_test(with, worker, out);
            } else if self.members.all(Group::Reachable).is_empty() {
                self.set_reachability(worker, Reachability::Assumed, out);
            } else {
                return;
            }
        }
    }

    fn request_test(&self, worker: WorkerId, other: WorkerId, out: &mut Vec<Effect>) {
        let (address, patience_ms) = (self.address(other), self.settings.timeouts.lease_ms);
        let message = Message::TryAddress(TryAddress { worker_id: other, address, patience_ms });
        out.push(Effect::Send { worker, message });
    }

    /// Handles the result of a connection attempt. First the other worker connects to the tested one, then the tested
    /// one to the other.
    pub(super) fn address_tried(&mut self, by: WorkerId, of: WorkerId, error: &str, now: u64, out: &mut Vec<Effect>) {
        let untested = |worker, with, second| {
            let test = self.members.get(&worker).map(|member| &member.reachability);
            matches!(test, Some(Reachability::InTest(test)) if test.with == with && test.reached == second)
        };
        // Other results belong to tests that have ended.
        if untested(of, by, false) {
            self.evaluate_test(of, error, now, out);
        } else if untested(by, of, true) {
            self.evaluate_test(by, error, now, out);
        }
        self.proceed(now, out);
    }

    /// Decides how to continue after one half of a test.
    fn evaluate_test(&mut self, worker: WorkerId, error: &str, now: u64, out: &mut Vec<Effect>) {
        let Some(Reachability::InTest(test)) = self.members.get(&worker).map(|member| member.reachability.clone())
        else {
            return;
        };
        let ConnectionTest { with, not_by, reached, .. } = test;
        match (error.is_empty(), reached) {
            (true, false) => {
                let second = ConnectionTest { reached: true, since: now, ..test };
                self.members.change(worker, |member| member.reachability = Reachability::InTest(second));
                self.request_test(worker, with, out);
            }
            (true, true) => {
                self.set_reachability(worker, Reachability::Confirmed, out);
                if self.is_reachable(with) {
                    self.members.change(with, |member| member.reachability = Reachability::Confirmed);
                }
                // One worker could not reach it, but others can: so that worker is tested too.
                if let Some(by) = not_by.filter(|by| *by != with && self.members.contains_key(by)) {
                    self.require_test(by, None);
                }
                // Both are available for other tests.
                self.start_tests(now, out);
            }
            (false, false) => self.resolve_failed_test(worker, with, error, now, out),
            (false, true) => self.resolve_failed_test(with, worker, error, now, out),
        }
    }

    /// Excludes one of two workers when `witness` cannot connect to the address of `suspect`.
    fn resolve_failed_test(
        &mut self,
        suspect: WorkerId,
        witness: WorkerId,
        error: &str,
        now: u64,
        out: &mut Vec<Effect>,
    ) {
        for worker in [suspect, witness] {
            self.members.change(worker, |member| {
                if matches!(member.reachability, Reachability::InTest(_)) {
                    member.reachability = Reachability::Assumed;
                }
            });
        }
        if self.depends_on(suspect, witness) {
            self.leave_out(witness, Some(suspect), error, now, out);
            return;
        }
        let error = format!("{} cannot connect to it: {error}", self.label(witness));
        self.leave_out(suspect, None, &error, now, out);
        if self.members.get(&witness).is_some_and(|member| member.left_out.is_some()) {
            self.set_reachability(witness, Reachability::Assumed, out);
        }
    }

    /// Whether the run would lose something without `worker`, which `witness` cannot reach. A worker that trains alone
    /// is given up if a second one cannot reach it either, because these two can train together.
    fn depends_on(&self, worker: WorkerId, witness: WorkerId) -> bool {
        let Some(member) = self.members.get(&worker) else { return false };
        let because_of_it = |other: &WorkerId| {
            let left_out = self.members.get(other).and_then(|member| member.left_out.as_ref());
            *other != witness && left_out.is_some_and(|left_out| left_out.because_of == Some(worker))
        };
        match member.reachability {
            Reachability::Confirmed => true,
            _ if member.in_generation() && self.phase == Phase::Training => {
                !self.members.all(Group::LeftOut).iter().any(because_of_it)
            }
            _ => self.is_only_holder(worker),
        }
    }

    /// Excludes a worker from generations for now, because its own address or that of `because_of` is unreachable.
    fn leave_out(
        &mut self,
        worker: WorkerId,
        because_of: Option<WorkerId>,
        error: &str,
        now: u64,
        out: &mut Vec<Effect>,
    ) {
        let before = self.members.get(&worker).and_then(|member| member.left_out.clone());
        let before = before.filter(|before| before.because_of == because_of);
        let pause = before.as_ref().map_or(self.settings.timeouts.lease_ms, |before| {
            (2 * before.pause).min(self.settings.timeouts.collective_ms)
        });
        let since = before.as_ref().map_or(now, |before| before.since);
        let left_out = LeftOut { since, again_at: now + pause, pause, because_of };
        self.members.change(worker, |member| member.left_out = Some(left_out));
        if before.is_some() {
            return;
        }
        let (label, listens) = (self.label(worker), self.address(because_of.unwrap_or(worker)));
        let reason = match because_of {
            None => format!(
                "{label} is left out: its ring is to listen on {listens}, and {error}; start it with --ring-advertise and an address that the other \
                 workers reach, or open the port"
            ),
            Some(other) => format!(
                "{label} is left out: it cannot connect to {listens}, where the ring of {other} is to listen: {error}; start {other} with \
                 --ring-advertise and an address that the other workers reach, or open the port",
                other = self.label(other)
            ),
        };
        let message = Message::LeftOut(v1::LeftOut { reason: reason.clone() });
        out.push(Effect::Send { worker, message });
        out.push(Effect::LeftOut { worker, reason: Some(reason) });
    }

    /// Marks a worker as reachable.
    fn set_reachability(&mut self, worker: WorkerId, reachability: Reachability, out: &mut Vec<Effect>) {
        let was_left_out = self.members.get(&worker).is_some_and(|member| member.left_out.is_some());
        self.members.change(worker, |member| (member.reachability, member.left_out) = (reachability, None));
        if was_left_out {
            out.push(note(Level::Info, format!("{} is not left out any more", self.label(worker))));
            out.push(Effect::LeftOut { worker, reason: None });
        }
    }

    /// Ends tests that take too long and repeats those that are due. A missing response does not count as a failed
    /// test.
    pub(super) fn check_tests(&mut self, now: u64, out: &mut Vec<Effect>) {
        let unsettled: Vec<WorkerId> = self.members.all(Group::Unreachable).iter().copied().collect();
        if unsettled.is_empty() {
            return;
        }
        let (lease, meeting) = (self.settings.timeouts.lease_ms, self.settings.timeouts.collective_ms);
        for worker in unsettled {
            let Some(member) = self.members.get(&worker) else { continue };
            let (idle, left_out) = (member.idle(), member.left_out.clone());
            match (&member.reachability, left_out) {
                (Reachability::InTest(test), _) if !self.members.contains_key(&test.with) => {
                    self.require_test(worker, test.not_by)
                }
                (Reachability::InTest(test), _) if now.saturating_sub(test.since) >= 2 * lease => {
                    self.evaluate_test(worker, "", now, out)
                }
                (Reachability::InTest(_) | Reachability::NeedsTest { .. }, _) | (_, None) => {}
                (_, Some(left_out)) => {
                    let for_ms = now.saturating_sub(left_out.since);
                    if left_out.because_of.is_none() && idle && for_ms >= meeting && !self.is_only_holder(worker) {
                        let message = format!(
                            "the other workers have not reached {} on {} for {for_ms} ms (cluster.collective_ms is {meeting}): start it with \
                             --ring-advertise and an address that they reach, or open the port",
                            self.label(worker),
                            self.address(worker)
                        );
                        self.lose(worker, Failure::new(ErrorCode::OutOfReach, message), now, out);
                    } else if now >= left_out.again_at
                        || left_out.because_of.is_some_and(|other| !self.is_reachable(other))
                    {
                        self.require_test(worker, None);
                    }
                }
            }
        }
        self.start_tests(now, out);
        self.proceed(now, out);
    }
}
