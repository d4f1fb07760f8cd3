//! Starts a generation: assigns ranks, and the source of each rank's state.

use super::{
    Effect, Level, Phase, State, WorkerId, admission::note, member::MemberState, starting_state::StartingState,
    state::ActiveGeneration,
};
use ballast_common::counted;
use ballast_proto::v1::{AllPrepared, Generation, GenerationFormed, StateSource, coordinator_message::Message};
use std::sync::Arc;

impl State {
    /// Assigns ranks to the idle workers in order of admission and notifies them.
    pub(super) fn form_generation(&mut self, base: StartingState, now: u64, out: &mut Vec<Effect>) {
        self.last_generation += 1;
        let id = Generation::new(self.settings.term, self.last_generation);
        let (transport, start_step) = (self.transport(), base.step());
        let ranks = self.candidates();
        let source = |worker: &WorkerId| match base {
            StartingState::Live(step) if self.members[worker].step() == step => StateSource::Memory,
            StartingState::Live(_) => StateSource::Peer,
            StartingState::Checkpoint(_) => StateSource::Checkpoint,
            StartingState::Seed => StateSource::Seed,
        };
        let sources: Vec<StateSource> = ranks.iter().map(source).collect();
        // This is also needed if all steps are done and only the last checkpoint is missing.
        let wanted = sources.contains(&StateSource::Peer)
            || (start_step == self.end_step() && self.checkpoint < Some(start_step));
        let hand_over = sources.iter().position(|source| *source == StateSource::Memory).filter(|_| wanted);
        let world_size = u32::try_from(ranks.len()).unwrap_or(u32::MAX);
        let address = |rank: usize| self.members[&ranks[rank % ranks.len()]].ring_address.clone();
        for (rank, (worker, source)) in ranks.iter().zip(sources).enumerate() {
            let formed = GenerationFormed {
                generation: Some(id),
                rank: u32::try_from(rank).unwrap_or(u32::MAX),
                world_size,
                start_step,
                state_source: source.into(),
                transport: transport.into(),
                hand_over: hand_over == Some(rank),
                next_address: address(rank + 1),
                previous_address: address(rank + ranks.len() - 1),
                first_address: address(0),
            };
            out.push(Effect::Send { worker: *worker, message: Message::GenerationFormed(formed) });
        }
        for worker in &ranks {
            self.members.change(*worker, |member| {
                member.state = MemberState::InGeneration { generation: id, applied: start_step };
                member.has_trained = true;
                member.moved_at = now;
            });
        }
        self.forget_beyond(start_step);
        let words = format!("generation {id} formed: {}, after step {start_step}", counted(ranks.len(), "worker"));
        out.push(note(Level::Info, words));
        self.generation = Some(ActiveGeneration {
            id,
            unprepared: ranks.iter().copied().filter(|_| ranks.len() > 1).collect(),
            ranks,
            start_step,
            hand_over,
            transport,
            communicator_made: false,
            closing: None,
            paces: Arc::default(),
        });
        self.reports.clear();
        self.phase = Phase::Training;
        self.committed_at = now;
        self.enough_since = None;
        self.horizon = start_step;
        self.advance_horizon();
        self.conclude_training(out);
        self.regroup(now, out);
    }

    /// A rank has the initial state. When all ranks have it, they connect to each other. Until then, a transfer may
    /// take as long as it makes progress.
    pub(super) fn prepared(&mut self, worker: WorkerId, generation: Generation, now: u64, out: &mut Vec<Effect>) {
        self.members.change(worker, |member| member.moved_at = now);
        let Some(active) = self.generation.as_mut().filter(|active| active.id == generation) else { return };
        if active.unprepared.remove(&worker) && active.unprepared.is_empty() {
            for rank in &active.ranks {
                let all = AllPrepared { generation: Some(generation) };
                out.push(Effect::Send { worker: *rank, message: Message::AllPrepared(all) });
            }
        }
    }
}
