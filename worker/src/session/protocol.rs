//! The worker's side of the session protocol: a state machine that turns each event into actions, without clock or I/O.
//!
//! A worker loads the base model, reports ready, and then trains one generation after the other. Messages about earlier generations are
//! stale and ignored.

use ballast_common::{ErrorCode, Failure, exit};
use ballast_proto::CommunicatorSecret;
use ballast_proto::v1::worker_message::Message as ToCoordinator;
use ballast_proto::v1::{
    AddressTried, CheckpointSkipped, CommunicatorId, CoordinatorMessage, Draining, Generation, GenerationFailed,
    GenerationFormed, Leaving, NonFiniteStep, Prepared, Ready, StepReport, TryAddress, coordinator_message::Message,
};

/// Something that happened.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// The coordinator sent a message.
    Received(CoordinatorMessage),
    /// The session with the coordinator broke.
    Lost(Failure),
    /// The compute thread is ready to train a generation.
    Idle(Ready),
    /// This rank has the state that its generation starts from.
    Prepared(Generation),
    /// What came of connecting to another worker's address.
    AddressTried(AddressTried),
    /// This rank created the secret with which the ranks of its generation connect over NCCL.
    CommunicatorCreated(CommunicatorId),
    /// A step was applied.
    Stepped(StepReport),
    /// A state was not uploaded.
    CheckpointSkipped(CheckpointSkipped),
    /// The generation's collective failed; `unreached` is the rank that could not be reached, if that is the reason.
    GenerationBroken { generation: Generation, reason: String, unreached: Option<u32> },
    /// The worker failed; with the step whose loss or gradient was not finite, if that is the reason.
    Failed(Failure, Option<NonFiniteStep>),
    /// The process was asked to stop.
    Terminated(&'static str),
}

/// Something to do. Actions are executed in order.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Send a message to the coordinator.
    Send(ToCoordinator),
    /// Begin a generation.
    Enter(GenerationFormed),
    /// Let the compute thread connect to the other ranks: all have their state.
    StartCollective,
    /// Check whether another worker's address can be reached from here.
    TryAddress(TryAddress),
    /// Log a warning.
    Warn(String),
    /// Connect to the other ranks over NCCL, with this secret.
    ConnectNccl(CommunicatorSecret),
    /// Abort the current generation at once.
    Abort { reason: String },
    /// End the current generation after this step.
    StopAfter(u64),
    /// Fetch and run evaluation tasks until there are none.
    Evaluate(Generation),
    /// Log that a message or an event was ignored.
    Ignore(String),
    /// End the session.
    End(Ending),
}

/// How a session ends.
#[derive(Clone, Debug)]
pub(super) enum Ending {
    /// As planned, with an exit code for the process.
    Exit { code: u8, reason: String },
    /// With an error of this worker alone.
    Failed(Failure),
    /// With an error that ends the run for all, as the coordinator says.
    RunFailed(Failure),
    /// Because the connection or the worker's lease was lost; the worker can join again.
    Lost(Failure),
}

impl PartialEq for Ending {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exit { code: a, reason: b }, Self::Exit { code: c, reason: d }) => (a, b) == (c, d),
            (Self::Failed(a), Self::Failed(b))
            | (Self::RunFailed(a), Self::RunFailed(b))
            | (Self::Lost(a), Self::Lost(b)) => (a.code, &a.message) == (b.code, &b.message),
            _ => false,
        }
    }
}

/// The state of the session.
#[derive(Clone, Debug, Default)]
pub(super) struct Protocol {
    loaded: bool,
    /// Newest generation entered in this session.
    newest: Option<Generation>,
    /// Whether that generation was aborted.
    aborted: bool,
    /// Whether the worker has a trained state, of this session or an earlier one.
    trained: bool,
    /// Whether the coordinator was told that this worker was asked to stop.
    draining: bool,
}

impl Protocol {
    /// Updates the state and returns the actions that follow from `event`.
    pub(super) fn on(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Received(message) => self.received(message),
            Event::Lost(failure) => {
                let reason = format!("the coordinator is gone: {failure}");
                // The other workers have never reached this one, and joining again would not help.
                let unreachable = failure.code == ErrorCode::OutOfReach && !self.trained;
                let can_rejoin = failure.code.exit_code() == exit::RETRY && !self.draining && !unreachable;
                self.end(reason, if can_rejoin { Ending::Lost(failure) } else { Ending::Failed(failure) })
            }
            // The end of a generation of an earlier session.
            Event::Idle(ready) if ready.left.is_some() && ready.left != self.newest => {
                vec![stale("end of training", ready.left)]
            }
            Event::Idle(ready) => {
                self.loaded = true;
                self.trained |= ready.held.is_some();
                vec![Action::Send(ToCoordinator::Ready(ready))]
            }
            Event::Prepared(generation) if self.is_current(Some(generation)) => {
                vec![Action::Send(ToCoordinator::Prepared(Prepared { generation: Some(generation) }))]
            }
            Event::Prepared(generation) => vec![stale("state", Some(generation))],
            Event::AddressTried(tried) => vec![Action::Send(ToCoordinator::AddressTried(tried))],
            Event::CommunicatorCreated(id) if self.is_current(id.generation) => {
                vec![Action::Send(ToCoordinator::CommunicatorId(id))]
            }
            Event::CommunicatorCreated(id) => vec![stale("communicator", id.generation)],
            // Also after an abort: the step has changed this worker's state, and the coordinator must know.
            Event::Stepped(report) if report.generation.is_some() && report.generation == self.newest => {
                vec![Action::Send(ToCoordinator::StepReport(report))]
            }
            Event::Stepped(report) => vec![stale("report of a step", report.generation)],
            Event::CheckpointSkipped(skipped) => vec![Action::Send(ToCoordinator::CheckpointSkipped(skipped))],
            Event::GenerationBroken { generation, reason, unreached } if self.is_current(Some(generation)) => {
                let failed = GenerationFailed { generation: Some(generation), reason, unreached_rank: unreached };
                vec![Action::Send(ToCoordinator::GenerationFailed(failed))]
            }
            Event::GenerationBroken { generation, .. } => vec![stale("failed generation", Some(generation))],
            Event::Failed(failure, not_finite) => {
                let (error_code, reason) = (failure.code.to_string(), failure.message.clone());
                let leaving = Leaving { error_code, reason, not_finite };
                let mut actions = vec![Action::Send(ToCoordinator::Leaving(leaving))];
                actions.extend(self.end(failure.message.clone(), Ending::Failed(failure)));
                actions
            }
            Event::Terminated(signal) if !self.draining => {
                self.draining = true;
                vec![Action::Send(ToCoordinator::Draining(Draining {
                    reason: format!("the worker received {signal}"),
                }))]
            }
            // The second signal: leave at once.
            Event::Terminated(signal) => {
                let reason = format!("the worker received {signal}");
                let leaving = Leaving { reason: reason.clone(), ..Leaving::default() };
                let mut actions = vec![Action::Send(ToCoordinator::Leaving(leaving))];
                actions.extend(self.end(reason.clone(), Ending::Exit { code: exit::RETRY, reason }));
                actions
            }
        }
    }

    fn received(&mut self, message: CoordinatorMessage) -> Vec<Action> {
        match message.message {
            Some(Message::GenerationFormed(formed)) => self.formed(formed),
            Some(Message::CommunicatorId(id)) if self.is_current(id.generation) => vec![Action::ConnectNccl(id.into())],
            Some(Message::CommunicatorId(id)) => vec![stale("communicator", id.generation)],
            Some(Message::AllPrepared(all)) if self.is_current(all.generation) => vec![Action::StartCollective],
            Some(Message::AllPrepared(all)) => vec![stale("start of the collective", all.generation)],
            Some(Message::TryAddress(other)) => vec![Action::TryAddress(other)],
            Some(Message::LeftOut(left_out)) => vec![Action::Warn(left_out.reason)],
            Some(Message::AbortGeneration(abort)) if self.is_current(abort.generation) => {
                self.aborted = true;
                vec![Action::Abort { reason: abort.reason }]
            }
            Some(Message::StopAfter(stop)) if self.is_current(stop.generation) => vec![Action::StopAfter(stop.step)],
            Some(Message::Evaluate(phase)) if self.is_current(phase.generation) => {
                phase.generation.map(Action::Evaluate).into_iter().collect()
            }
            Some(Message::AbortGeneration(abort)) => vec![stale("abort", abort.generation)],
            Some(Message::StopAfter(stop)) => vec![stale("last step", stop.generation)],
            Some(Message::Evaluate(phase)) => vec![stale("evaluation", phase.generation)],
            Some(Message::Goodbye(goodbye)) if !goodbye.error_code.is_empty() => {
                let code = goodbye.error_code.parse().unwrap_or(ErrorCode::Interrupted);
                self.end(goodbye.reason.clone(), Ending::Failed(Failure::new(code, goodbye.reason)))
            }
            // A worker that was asked to stop does not wait for the next coordinator.
            Some(Message::Goodbye(goodbye)) if goodbye.await_successor && !self.draining => {
                let lost = Ending::Lost(Failure::new(ErrorCode::Interrupted, goodbye.reason.clone()));
                self.end(goodbye.reason, lost)
            }
            Some(Message::Goodbye(goodbye)) => match u8::try_from(goodbye.exit_code) {
                Ok(code) => self.end(goodbye.reason.clone(), Ending::Exit { code, reason: goodbye.reason }),
                Err(_) => self.protocol_violation(format!("goodbye with exit code {}", goodbye.exit_code)),
            },
            None => self.protocol_violation("a message of an unknown kind: is it of another version?".into()),
        }
    }

    fn formed(&mut self, formed: GenerationFormed) -> Vec<Action> {
        let Some(generation) = formed.generation else {
            return self.protocol_violation("a generation without a number".into());
        };
        if !self.loaded {
            return self.protocol_violation(format!("generation {generation} formed before this worker was ready"));
        }
        if self.newest.is_some_and(|newest| generation <= newest) {
            return vec![stale("new generation", Some(generation))];
        }
        if formed.rank >= formed.world_size {
            return self.protocol_violation(format!("rank {} in a world of {}", formed.rank, formed.world_size));
        }
        let mut actions = Vec::new();
        if self.current().is_some() {
            actions.push(Action::Abort { reason: format!("generation {generation} replaces it") });
        }
        self.newest = Some(generation);
        self.aborted = false;
        actions.push(Action::Enter(formed));
        actions
    }

    /// The worker fails because the coordinator violated the protocol.
    fn protocol_violation(&mut self, what: String) -> Vec<Action> {
        self.on(Event::Failed(Failure::new(ErrorCode::BadMessage, format!("the coordinator sent {what}")), None))
    }

    fn end(&mut self, reason: String, ending: Ending) -> Vec<Action> {
        let running = self.current().map(|_| Action::Abort { reason });
        self.aborted = true;
        running.into_iter().chain([Action::End(ending)]).collect()
    }

    fn current(&self) -> Option<Generation> {
        self.newest.filter(|_| !self.aborted)
    }

    fn is_current(&self, generation: Option<Generation>) -> bool {
        generation.is_some() && generation == self.current()
    }
}

fn stale(what: &str, generation: Option<Generation>) -> Action {
    let generation = generation.map_or_else(|| "none".to_owned(), |g| g.to_string());
    Action::Ignore(format!("ignored a stale message: {what}, generation {generation}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_proto::v1::{AbortGeneration, EvaluatePhase, Goodbye, HeldState, StopAfter};
    use bytes::Bytes;

    const G1: Generation = Generation { epoch: 1, number: 1 };
    const G2: Generation = Generation { epoch: 1, number: 2 };

    fn hear(protocol: &mut Protocol, message: Message) -> Vec<Action> {
        protocol.on(Event::Received(CoordinatorMessage { message: Some(message) }))
    }

    fn formed(generation: Generation) -> GenerationFormed {
        GenerationFormed { generation: Some(generation), rank: 1, world_size: 2, ..Default::default() }
    }

    fn abort(generation: Generation) -> Message {
        Message::AbortGeneration(AbortGeneration { generation: Some(generation), reason: "worker 2 is gone".into() })
    }

    fn in_generation(generation: Generation) -> Protocol {
        let mut protocol = Protocol::default();
        protocol.on(Event::Idle(Ready::default()));
        let entered = hear(&mut protocol, Message::GenerationFormed(formed(generation)));
        assert_eq!(entered, [Action::Enter(formed(generation))]);
        protocol
    }

    fn ignored(actions: &[Action]) -> bool {
        matches!(actions, [Action::Ignore(_)])
    }

    fn violated(actions: &[Action]) -> bool {
        matches!(actions.last(), Some(Action::End(Ending::Failed(f))) if f.code == ErrorCode::BadMessage)
            && matches!(actions.first(), Some(Action::Send(ToCoordinator::Leaving(l))) if l.error_code == "B4011")
    }

    #[test]
    fn messages_of_the_current_generation_count() {
        let mut protocol = in_generation(G2);
        let stop = Message::StopAfter(StopAfter { generation: Some(G2), step: 9 });
        assert_eq!(hear(&mut protocol, stop), [Action::StopAfter(9)]);
        let evaluate = Message::Evaluate(EvaluatePhase { generation: Some(G2) });
        assert_eq!(hear(&mut protocol, evaluate), [Action::Evaluate(G2)]);
        let id = CommunicatorId { generation: Some(G2), id: Bytes::from_static(b"secret") };
        assert_eq!(hear(&mut protocol, Message::CommunicatorId(id.clone())), [Action::ConnectNccl(id.clone().into())]);
        let made = protocol.on(Event::CommunicatorCreated(id.clone()));
        assert_eq!(made, [Action::Send(ToCoordinator::CommunicatorId(id))]);
        let report = StepReport { generation: Some(G2), step: 1, ..Default::default() };
        assert_eq!(protocol.on(Event::Stepped(report.clone())), [Action::Send(ToCoordinator::StepReport(report))]);
        assert_eq!(hear(&mut protocol, abort(G2)), [Action::Abort { reason: "worker 2 is gone".into() }]);
    }

    #[test]
    fn no_event_and_no_action_shows_a_communicators_secret() {
        let id = CommunicatorId { generation: Some(G2), id: Bytes::from_static(&[b'S'; 128]) };
        let mut protocol = in_generation(G2);
        let message = CoordinatorMessage { message: Some(Message::CommunicatorId(id.clone())) };
        for event in [Event::Received(message), Event::CommunicatorCreated(id)] {
            let shown = format!("{event:?} {:?}", protocol.on(event.clone()));
            assert!(shown.contains("Communicator") && !shown.contains("SS") && !shown.contains("83"), "{shown}");
        }
    }

    #[test]
    fn messages_of_other_generations_are_ignored() {
        for other in [Some(G1), Some(Generation::new(2, 2)), None] {
            let mut protocol = in_generation(G2);
            let messages = [
                Message::AbortGeneration(AbortGeneration { generation: other, reason: String::new() }),
                Message::StopAfter(StopAfter { generation: other, step: 9 }),
                Message::Evaluate(EvaluatePhase { generation: other }),
                Message::CommunicatorId(CommunicatorId { generation: other, id: Bytes::new() }),
            ];
            for message in messages {
                assert!(ignored(&hear(&mut protocol, message)));
            }
            let report = StepReport { generation: other, ..Default::default() };
            assert!(ignored(&protocol.on(Event::Stepped(report))));
            let id = CommunicatorId { generation: other, id: Bytes::new() };
            assert!(ignored(&protocol.on(Event::CommunicatorCreated(id))));
        }
        let mut protocol = in_generation(G2);
        for old in [G1, G2] {
            assert!(ignored(&hear(&mut protocol, Message::GenerationFormed(formed(old)))));
        }
    }

    #[test]
    fn after_an_abort_only_applied_steps_count() {
        let mut protocol = in_generation(G1);
        hear(&mut protocol, abort(G1));
        assert!(ignored(&hear(&mut protocol, abort(G1))));
        let report = StepReport { generation: Some(G1), ..Default::default() };
        assert_eq!(protocol.on(Event::Stepped(report.clone())), [Action::Send(ToCoordinator::StepReport(report))]);
        let back = Ready { left: Some(G1), ..Default::default() };
        assert_eq!(protocol.on(Event::Idle(back.clone())), [Action::Send(ToCoordinator::Ready(back))]);
        let of_another_session = Ready { left: Some(G2), ..Default::default() };
        assert!(ignored(&protocol.on(Event::Idle(of_another_session))));
        let broken = Event::GenerationBroken { generation: G1, reason: "aborted".into(), unreached: None };
        assert!(ignored(&protocol.on(broken)));
        let next = hear(&mut protocol, Message::GenerationFormed(formed(G2)));
        assert_eq!(next, [Action::Enter(formed(G2))]);
    }

    #[test]
    fn a_new_generation_ends_the_one_before() {
        let mut protocol = in_generation(G1);
        let actions = hear(&mut protocol, Message::GenerationFormed(formed(G2)));
        assert!(matches!(&actions[..], [Action::Abort { .. }, Action::Enter(f)] if *f == formed(G2)));
    }

    #[test]
    fn a_broken_collective_is_reported_and_the_worker_waits() {
        let mut protocol = in_generation(G1);
        let (reason, unreached) = ("rank 0 is gone".to_owned(), Some(0));
        let actions = protocol.on(Event::GenerationBroken { generation: G1, reason, unreached });
        let failed =
            GenerationFailed { generation: Some(G1), reason: "rank 0 is gone".into(), unreached_rank: Some(0) };
        assert_eq!(actions, [Action::Send(ToCoordinator::GenerationFailed(failed))]);
    }

    #[test]
    fn protocol_violations_end_the_session() {
        let mut early = Protocol::default();
        assert!(violated(&hear(&mut early, Message::GenerationFormed(formed(G1)))));
        let senseless = GenerationFormed { rank: 2, ..formed(G2) };
        assert!(violated(&hear(&mut in_generation(G1), Message::GenerationFormed(senseless))));
        let unnumbered = GenerationFormed { generation: None, ..formed(G2) };
        assert!(violated(&hear(&mut in_generation(G1), Message::GenerationFormed(unnumbered))));
        assert!(violated(&in_generation(G1).on(Event::Received(CoordinatorMessage { message: None }))));
        let goodbye = Message::Goodbye(Goodbye { exit_code: 256, ..Goodbye::default() });
        assert!(violated(&hear(&mut in_generation(G1), goodbye)));
    }

    #[test]
    fn endings() {
        let goodbye = Message::Goodbye(Goodbye { reason: "done".into(), ..Goodbye::default() });
        let peace = Action::End(Ending::Exit { code: 0, reason: "done".into() });
        assert_eq!(hear(&mut Protocol::default(), goodbye.clone()), vec![peace.clone()]);
        let running = hear(&mut in_generation(G1), goodbye);
        assert_eq!(running, [Action::Abort { reason: "done".into() }, peace]);

        let (reason, error_code) = ("too slow".to_owned(), "B4018".to_owned());
        let unwanted = Message::Goodbye(Goodbye { reason, exit_code: 75, error_code, ..Goodbye::default() });
        let failed = Ending::Failed(Failure::new(ErrorCode::TooSlow, "too slow"));
        assert_eq!(hear(&mut Protocol::default(), unwanted), [Action::End(failed)], "it does not join again");

        let (reason, exit_code) = ("SIGTERM".to_owned(), 75);
        let leaves = Message::Goodbye(Goodbye { reason, exit_code, await_successor: true, ..Goodbye::default() });
        let lost = Ending::Lost(Failure::new(ErrorCode::Interrupted, "SIGTERM"));
        assert_eq!(hear(&mut Protocol::default(), leaves.clone()), [Action::End(lost)], "it waits for another");
        let mut leaving = Protocol::default();
        leaving.on(Event::Terminated("SIGTERM"));
        let gone = Action::End(Ending::Exit { code: 75, reason: "SIGTERM".into() });
        assert_eq!(hear(&mut leaving, leaves), [gone]);

        let lost = Failure::new(ErrorCode::CoordinatorUnreachable, "connection reset");
        let actions = in_generation(G1).on(Event::Lost(lost.clone()));
        assert!(matches!(&actions[..], [Action::Abort { .. }, Action::End(e)] if *e == Ending::Lost(lost)));
        let out_of_reach = Event::Lost(Failure::new(ErrorCode::OutOfReach, "nobody reaches it"));
        for (held, comes_back) in [(None, false), (Some(HeldState::default()), true)] {
            let mut left_out = Protocol::default();
            left_out.on(Event::Idle(Ready { held, ..Ready::default() }));
            let actions = left_out.on(out_of_reach.clone());
            assert_eq!(matches!(&actions[..], [Action::End(Ending::Lost(_))]), comes_back, "{actions:?}");
        }
        let refused = Failure::new(ErrorCode::NumericsMismatch, "other bits");
        let actions = in_generation(G1).on(Event::Lost(refused.clone()));
        assert!(matches!(&actions[..], [Action::Abort { .. }, Action::End(e)] if *e == Ending::Failed(refused)));

        let mut leaving = in_generation(G1);
        let actions = leaving.on(Event::Terminated("SIGTERM"));
        assert!(matches!(&actions[..], [Action::Send(ToCoordinator::Draining(d))] if d.reason.contains("SIGTERM")));
        let mut lonely = leaving.clone();
        let actions = lonely.on(Event::Lost(Failure::new(ErrorCode::CoordinatorUnreachable, "connection reset")));
        assert!(matches!(&actions[..], [Action::Abort { .. }, Action::End(Ending::Failed(_))]), "nobody waits for it");
        let actions = leaving.on(Event::Terminated("SIGTERM"));
        assert!(matches!(
            &actions[..],
            [Action::Send(ToCoordinator::Leaving(leaving)), Action::Abort { .. }, Action::End(Ending::Exit { code: 75, .. })]
                if leaving.error_code.is_empty()
        ));

        let failure = Failure::new(ErrorCode::NonFinite, "step 3");
        let actions = in_generation(G1).on(Event::Failed(failure.clone(), None));
        assert!(matches!(
            &actions[..],
            [Action::Send(ToCoordinator::Leaving(leaving)), Action::Abort { .. }, Action::End(e)]
                if leaving.error_code == "B6001" && *e == Ending::Failed(failure)
        ));
    }
}
