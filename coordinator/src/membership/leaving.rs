//! Lets workers leave as soon as nothing is lost.

use super::{Effect, Level, Phase, State, WorkerId, admission::note, group::Group, member::MemberState};
use ballast_common::{ErrorCode, exit};
use ballast_proto::v1::{Goodbye, coordinator_message::Message};

impl State {
    pub(super) fn draining(&mut self, worker: WorkerId, reason: String, now: u64, out: &mut Vec<Effect>) {
        // A worker that was asked to leave now leaves by its own choice.
        self.cancel_expulsion(worker);
        if self.members.get(&worker).is_none_or(|member| member.draining.is_some()) {
            return;
        }
        out.push(note(Level::Info, format!("{} wants to leave: {reason}", self.label(worker))));
        self.leave_soon(worker, reason, now, out);
    }

    /// Lets a worker leave after the next step at which its state is not needed.
    pub(super) fn leave_soon(&mut self, worker: WorkerId, reason: String, now: u64, out: &mut Vec<Effect>) {
        self.members.change(worker, |member| member.draining = Some(reason));
        match self.phase {
            Phase::Gathering => self.gather(now, out),
            Phase::Training => {
                self.release_drained(now, out);
                self.regroup(now, out);
            }
            Phase::Evaluating => self.release_drained(now, out),
            Phase::Over(_) => {}
        }
    }

    /// Dismisses all workers that want to leave and whose state is not needed.
    pub(super) fn release_drained(&mut self, now: u64, out: &mut Vec<Effect>) {
        // Workers with a rank are needed until training is done.
        let group = if self.phase == Phase::Evaluating { Group::Draining } else { Group::Leaving };
        let leaving = self.members.all(group).iter().copied();
        let spared: Vec<WorkerId> = leaving.filter(|worker| self.can_be_spared(*worker)).collect();
        for worker in spared {
            let Some(member) = self.members.get(&worker) else { continue };
            let reason = member.draining.clone().unwrap_or_default();
            out.push(note(Level::Info, format!("{} leaves: {reason}", self.label(worker))));
            let error_code = if member.expelled { ErrorCode::TooSlow.to_string() } else { String::new() };
            let goodbye = Goodbye { reason, exit_code: exit::RETRY.into(), error_code, ..Goodbye::default() };
            out.push(Effect::Send { worker, message: Message::Goodbye(goodbye) });
            if !member.expelled {
                self.absence.lost(now);
            }
            self.members.remove(worker);
            if self.phase == Phase::Evaluating {
                out.push(Effect::Requeue { worker });
            }
        }
        self.await_evaluators(now, out);
    }

    fn can_be_spared(&self, worker: WorkerId) -> bool {
        let Some(member) = self.members.get(&worker) else { return false };
        let ranked = self.generation.as_ref().is_some_and(|active| active.rank_of(worker).is_some());
        match member.state {
            MemberState::Admitted | MemberState::Loading => true,
            _ if self.phase == Phase::Evaluating => true,
            MemberState::InGeneration { .. } => false,
            // It has returned before the others and still belongs to their generation.
            MemberState::Idle(_) if ranked => false,
            MemberState::Idle(_) => self.is_saved_without(worker),
        }
    }
}
