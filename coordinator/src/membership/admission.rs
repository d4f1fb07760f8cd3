//! Decides whether a worker may join.

use super::{
    Effect, Level, Phase, Settings, State, Stop, WorkerId,
    member::{Member, MemberState, Reachability},
};
use ballast_common::{ErrorCode, Failure, counted, exit};
use ballast_proto::v1::{self, Goodbye, JoinRequest, coordinator_message::Message};

/// Maximum length of a worker's name and ring address.
const MAX_NAME: usize = 256;

impl State {
    pub(super) fn join(&mut self, request: JoinRequest, now: u64, out: &mut Vec<Effect>) {
        if let Some(goodbye) = self.nothing_left() {
            out.push(note(Level::Info, format!("{:?} came when the run was over", request.display_name)));
            self.absence.has_come(&request.display_name);
            out.push(Effect::TurnAway(goodbye));
            return;
        }
        if let Err(failure) = self.admissible(&request) {
            if failure.code == ErrorCode::RunFull {
                self.absence.turned_away(&request.display_name, self.settings.workers, now);
            }
            out.push(note(Level::Warn, format!("refused {:?}: {failure}", request.display_name)));
            out.push(Effect::Refuse(failure));
            return;
        }
        self.absence.has_come(&request.display_name);
        let worker = self.next_worker;
        self.next_worker += 1;
        out.push(note(Level::Info, format!("worker {worker} ({}) joined", request.display_name)));
        let member = Member {
            name: request.display_name,
            ring_address: request.ring_address,
            state: MemberState::Admitted,
            numerics: None,
            reachability: Reachability::default(),
            left_out: None,
            has_trained: false,
            draining: None,
            expelled: false,
            joined_at: now,
            seen_at: now,
            progress: 0,
            phase: v1::Phase::Loading,
            moved_at: now,
        };
        self.members.insert(worker, member);
        out.push(Effect::Admit { worker });
    }

    fn admissible(&self, request: &JoinRequest) -> Result<(), Failure> {
        let fail = |code, message: String| Err(Failure::new(code, message));
        let Settings { version, build, .. } = &self.settings;
        if (&request.version, &request.build) != (version, build) {
            let theirs = match &*request.build {
                "" => format!("{:?}, which does not say what it was built from", request.version),
                build => format!("{build:?}"),
            };
            return fail(
                ErrorCode::VersionMismatch,
                format!(
                    "worker {:?} is ballast {theirs}, the coordinator is {build:?}: install the coordinator's build there, or the \
                     worker's here",
                    request.display_name
                ),
            );
        }
        let fits = |text: &str| text.len() <= MAX_NAME && !text.chars().any(char::is_control);
        if !fits(&request.display_name) {
            return fail(
                ErrorCode::BadMessage,
                format!("display_name must be at most {MAX_NAME} bytes without control characters"),
            );
        }
        let has_port = request
            .ring_address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
        if !fits(&request.ring_address) || !has_port {
            return fail(
                ErrorCode::BadMessage,
                format!("ring_address {:?} is not of the form host:port", request.ring_address),
            );
        }
        if let Phase::Over(outcome) = &self.phase {
            return match outcome.stop {
                // The next coordinator will soon listen on the same address.
                Some(Stop::Coordinator) => fail(ErrorCode::CoordinatorUnreachable, "it leaves, for another one".into()),
                _ => fail(ErrorCode::Interrupted, format!("the run is over: {}", outcome.reason)),
            };
        }
        if self.was_expelled(&request.display_name, &request.ring_address) {
            return fail(
                ErrorCode::TooSlow,
                format!(
                    "{:?} was asked to leave this run because it held the others up: use another machine, or raise \
                     cluster.slow_factor",
                    request.display_name
                ),
            );
        }
        if self.members.len() >= self.settings.workers {
            return fail(
                ErrorCode::RunFull,
                format!(
                    "the run already has its {}: raise cluster.workers, or try again when one has left",
                    counted(self.settings.workers, "worker")
                ),
            );
        }
        Ok(())
    }

    /// The response to a worker that joins after the end of the run; `None` if it should try again.
    fn nothing_left(&self) -> Option<Goodbye> {
        let Phase::Over(outcome) = &self.phase else { return None };
        (outcome.exit_code != exit::RETRY && outcome.stop != Some(Stop::Coordinator)).then(|| outcome.goodbye())
    }

    pub(super) fn connected(&mut self, worker: WorkerId, now: u64, out: &mut Vec<Effect>) {
        if self.members.get(&worker).is_some_and(|member| member.state != MemberState::Admitted) {
            self.misbehaved(worker, "opened a second session", now, out);
            return;
        }
        self.members.change(worker, |member| {
            member.state = MemberState::Loading;
            member.moved_at = now;
        });
        if let Phase::Over(outcome) = &self.phase {
            // It was admitted before the end, but had no session to receive the message.
            out.push(Effect::Send { worker, message: Message::Goodbye(outcome.goodbye()) });
        }
    }
}

pub(super) fn note(level: Level, reason: String) -> Effect {
    Effect::Note { level, reason }
}
