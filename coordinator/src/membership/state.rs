//! The state of the membership.

use super::{
    Outcome, SlowPolicy, Stop, absence::Absence, member::Member, members::Members, result::ChosenResult,
    slowness::Paces,
};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{self, Generation, NumericsFingerprint, StepReport, Timeouts, Transport};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Id of a worker's membership. It is never reused within a coordinator's term.
pub type WorkerId = u64;

/// Steps shorter than this benefit from data that is sent ahead. Longer ones do not need it, and a stop or a new worker
/// has to wait for all steps that were sent.
const SHORT_STEP_MS: u64 = 500;

/// Settings that do not change during a coordinator's term.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The coordinator's term, which increases with every start.
    pub term: u64,
    /// Number of the newest generation in earlier terms; 0 if there was none.
    pub last_generation: u64,
    /// The generation that trained the newest valid step.
    pub recorded_generation: Generation,
    /// Version of the coordinator. Workers must have the same.
    pub version: String,
    /// Version and source revision of the coordinator. Workers must have the same.
    pub build: String,
    /// Number of workers.
    pub workers: usize,
    /// Minimum number of workers.
    pub min_workers: usize,
    /// How long to wait for all workers once there are enough, if no training state depends on the current ones.
    pub gather_ms: u64,
    /// SHA-256 (hex) of the base model.
    pub model_sha256: String,
    /// Numerics with which this build has trained the run; `None` if it has not.
    pub numerics: Option<NumericsFingerprint>,
    /// Kind of device with which an earlier build trained the run, if there was one.
    pub earlier_backend: Option<String>,
    /// Newest step of the ledger; 0 for a new run.
    pub head: u64,
    /// Newest step with a checkpoint, at most `head`.
    pub checkpoint: Option<u64>,
    /// Number of optimizer steps in the whole run.
    pub total_steps: u64,
    /// Skipped steps in the ledger.
    pub skipped: BTreeSet<u64>,
    /// Number of consecutive skipped steps that ends the run; `None` if steps must not be skipped.
    pub max_skipped: Option<u64>,
    /// When a worker counts as slow, and the consequence.
    pub slow: SlowPolicy,
    /// Transport between the ranks, as set in the run file.
    pub collective: v1::Collective,
    /// Maximum number of steps whose data is sent ahead.
    pub prefetch_steps: u64,
    /// Whether another state than the last one may become the result.
    pub selects: bool,
    /// The result, if an earlier coordinator has chosen it. It is the state after the newest step.
    pub result: Option<ChosenResult>,
    /// Whether to evaluate after training.
    pub evaluate: bool,
    /// How long to wait while no worker is ready; `None`: forever.
    pub idle_ms: Option<u64>,
    /// All timeouts.
    pub timeouts: Timeouts,
}

/// The phase of a run.
#[derive(Clone, Debug, PartialEq)]
pub enum Phase {
    /// Workers join, load, or return from a generation that has ended.
    Gathering,
    /// A generation is training.
    Training,
    /// A generation is evaluating.
    Evaluating,
    /// The run has ended.
    Over(Outcome),
}

/// The membership.
#[derive(Clone, Debug)]
pub struct State {
    pub(super) settings: Settings,
    pub(super) phase: Phase,
    pub(super) members: Members,
    pub(super) next_worker: WorkerId,
    pub(super) numerics: Option<NumericsFingerprint>,
    /// Number of the newest generation.
    pub(super) last_generation: u64,
    /// The generation that is training or evaluating.
    pub(super) generation: Option<ActiveGeneration>,
    /// Reports of steps that are not recorded yet, by step and worker. They may come from workers that are lost.
    pub(super) reports: BTreeMap<u64, BTreeMap<WorkerId, StepReport>>,
    /// Newest step passed to the ledger.
    pub(super) recorded: u64,
    /// The generation that trained this step.
    pub(super) recorded_generation: Generation,
    /// Newest step durable in the ledger.
    pub(super) committed: u64,
    /// Recorded steps that were skipped and are still relevant.
    pub(super) skipped: BTreeSet<u64>,
    /// Whether the ledger is recording that later steps are void.
    pub(super) rewinding: bool,
    /// Newest step whose data may be sent.
    pub(super) horizon: u64,
    /// When the newest step was committed or the generation formed.
    pub(super) committed_at: u64,
    /// Duration of the two newest steps; `None` if unknown.
    pub(super) step_ms: [Option<u64>; 2],
    /// Newest step with a durable checkpoint.
    pub(super) checkpoint: Option<u64>,
    /// Steps whose checkpoints are being saved.
    pub(super) saving: BTreeSet<u64>,
    /// A stop that was requested.
    pub(super) stop: Option<RequestedStop>,
    /// Lost workers, and the time without any ready worker.
    pub(super) absence: Absence,
    /// Since when there are enough workers for a generation that has not formed yet.
    pub(super) enough_since: Option<u64>,
    /// Names and hosts of workers that were asked to leave because they are slow.
    pub(super) expelled: BTreeSet<(String, String)>,
    /// Why no generation forms; empty if none is needed.
    pub(super) waiting: String,
    /// Number of consecutive generations that failed before committing a step.
    pub(super) failed_generations: u32,
    /// In how many of these a worker was unreachable.
    pub(super) not_found_counts: BTreeMap<WorkerId, u32>,
    /// Errors with which workers have failed since the newest step.
    pub(super) failures: BTreeSet<ErrorCode>,
    /// Whether a step was recorded in this term.
    pub(super) trained: bool,
    /// The result of the run, once it is chosen.
    pub(super) result: Option<ChosenResult>,
}

/// A requested stop after a step.
#[derive(Clone, Debug)]
pub(super) struct RequestedStop {
    pub(super) reason: String,
    pub(super) last_step: u64,
    pub(super) stop: Stop,
}

/// A generation.
#[derive(Clone, Debug)]
pub(super) struct ActiveGeneration {
    pub(super) id: Generation,
    /// Workers in rank order, which is their order of admission.
    pub(super) ranks: Vec<WorkerId>,
    /// Number of steps applied to its initial state.
    pub(super) start_step: u64,
    /// The rank that sends its state to the others.
    pub(super) hand_over: Option<usize>,
    /// The transport between its ranks.
    pub(super) transport: Transport,
    /// Ranks that do not have the initial state yet.
    pub(super) unprepared: BTreeSet<WorkerId>,
    /// Whether rank 0 has sent the NCCL id, if one is needed.
    pub(super) communicator_made: bool,
    /// Its last step, if it is ending so that another one can form.
    pub(super) closing: Option<Closing>,
    /// Measured speed of its ranks.
    pub(super) paces: Arc<Paces>,
}

/// The planned end of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Closing {
    pub(super) last_step: u64,
    /// Whether a checkpoint is needed because no remaining worker will have the state.
    pub(super) checkpoint: bool,
}

impl ActiveGeneration {
    pub(super) fn rank_of(&self, worker: WorkerId) -> Option<usize> {
        self.ranks.binary_search(&worker).ok()
    }
}

/// A worker's rank in a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RankInfo {
    /// Its rank.
    pub rank: usize,
    /// Number of ranks in the generation.
    pub world_size: usize,
    /// Number of steps applied before its first step.
    pub start_step: u64,
    /// Whether other ranks start from this worker's state.
    pub hand_over: bool,
}

/// The public status of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its id.
    pub worker: WorkerId,
    /// Its name.
    pub name: String,
    /// Whether its base model is loaded.
    pub ready: bool,
    /// Its rank in the current generation.
    pub rank: Option<usize>,
    /// Whether it was found slow in this generation.
    pub slow: bool,
    /// Whether it is excluded from generations because it and the others cannot connect to each other.
    pub left_out: bool,
}

impl State {
    /// A run without workers.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            phase: Phase::Gathering,
            members: Members::default(),
            next_worker: 1,
            numerics: settings.numerics.clone(),
            last_generation: settings.last_generation,
            generation: None,
            reports: BTreeMap::new(),
            recorded: settings.head,
            recorded_generation: settings.recorded_generation,
            committed: settings.head,
            skipped: settings.skipped.clone(),
            rewinding: false,
            horizon: settings.head,
            committed_at: 0,
            step_ms: [None; 2],
            checkpoint: settings.checkpoint,
            saving: BTreeSet::new(),
            stop: None,
            absence: Absence::default(),
            enough_since: None,
            expelled: BTreeSet::new(),
            waiting: String::new(),
            failed_generations: 0,
            not_found_counts: BTreeMap::new(),
            failures: BTreeSet::new(),
            trained: false,
            result: settings.result.clone(),
            settings,
        }
    }

    /// The phase of the run.
    #[must_use]
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// The generation that is training or evaluating, if there is one.
    #[must_use]
    pub fn generation(&self) -> Option<Generation> {
        self.generation.as_ref().map(|g| g.id)
    }

    /// Newest step passed to the ledger.
    #[must_use]
    pub fn recorded(&self) -> u64 {
        self.recorded
    }

    /// Newest durable step.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Newest step with a durable checkpoint.
    #[must_use]
    pub fn checkpoint(&self) -> Option<u64> {
        self.checkpoint
    }

    /// The last step of training: that of the run, or an earlier one after a stop request.
    #[must_use]
    pub fn end_step(&self) -> u64 {
        self.stop.as_ref().map_or(self.settings.total_steps, |stop| stop.last_step)
    }

    /// The reason of a requested stop.
    #[must_use]
    pub fn stopping(&self) -> Option<&str> {
        self.stop.as_ref().map(|stop| stop.reason.as_str())
    }

    /// The last step of the current generation, and whether its state must be saved: the last step of training, or an
    /// earlier one if another generation is going to form.
    #[must_use]
    pub fn boundary(&self) -> (u64, bool) {
        let end = (self.end_step(), true);
        match self.generation.as_ref().and_then(|active| active.closing) {
            Some(closing) if closing.last_step < end.0 => (closing.last_step, closing.checkpoint),
            _ => end,
        }
    }

    /// Newest step whose data may be sent: the current one and a few more. It only decreases when a new generation
    /// forms.
    #[must_use]
    pub fn horizon(&self) -> u64 {
        self.horizon
    }

    /// Why no generation forms; empty if none is needed.
    #[must_use]
    pub fn waiting(&self) -> &str {
        &self.waiting
    }

    /// Advances the horizon after a commit.
    ///
    /// Sending data ahead hides its transfer time, which matters for short steps. But a requested stop has to wait for
    /// all steps that were sent, which matters for long ones. So nothing is sent ahead for long steps.
    pub(super) fn advance_horizon(&mut self) {
        let slowest = self.step_ms.iter().max().copied().flatten();
        let ahead = match slowest {
            Some(ms) if ms < SHORT_STEP_MS => self.settings.prefetch_steps,
            _ => 0,
        };
        self.horizon = (self.committed + 1 + ahead).min(self.boundary().0).max(self.horizon);
    }

    /// Newest step in the ledger at the start of this term.
    #[must_use]
    pub fn start_step(&self) -> u64 {
        self.settings.head
    }

    /// Number of steps applied before the current generation.
    #[must_use]
    pub fn generation_start(&self) -> u64 {
        self.generation.as_ref().map_or(self.committed, |active| active.start_step)
    }

    /// Number of ranks in the current generation; 0 if there is none.
    #[must_use]
    pub fn world_size(&self) -> usize {
        self.generation.as_ref().map_or(0, |active| active.ranks.len())
    }

    /// All members, in order of admission.
    pub fn members(&self) -> impl Iterator<Item = MemberStatus> + '_ {
        self.members.iter().map(|(worker, member)| self.status(*worker, member))
    }

    /// The status of a member.
    #[must_use]
    pub fn member(&self, worker: WorkerId) -> Option<MemberStatus> {
        self.members.get(&worker).map(|member| self.status(worker, member))
    }

    fn status(&self, worker: WorkerId, member: &Member) -> MemberStatus {
        MemberStatus {
            worker,
            name: member.name.clone(),
            ready: member.ready(),
            rank: self.generation.as_ref().and_then(|g| g.rank_of(worker)),
            slow: self.generation.as_ref().is_some_and(|g| g.paces.found_slow(worker)),
            left_out: member.left_out.is_some(),
        }
    }

    /// Number of ready members.
    #[must_use]
    pub fn ready_members(&self) -> usize {
        self.members.ready()
    }

    /// Whether the worker is a member.
    #[must_use]
    pub fn is_member(&self, worker: WorkerId) -> bool {
        self.members.contains_key(&worker)
    }

    /// A worker's rank in a generation.
    ///
    /// # Errors
    /// `UnknownWorker` when it is not a member; `StaleGeneration` when the generation is not the current one or the
    /// worker has no rank in it.
    pub fn rank_info(&self, worker: WorkerId, generation: Option<Generation>) -> Result<RankInfo, Failure> {
        if !self.is_member(worker) {
            return Err(Failure::new(
                ErrorCode::UnknownWorker,
                format!("worker {worker} is not a member of this run: join again"),
            ));
        }
        let asked = generation.map_or_else(|| "none".to_owned(), |g| g.to_string());
        let stale = |current: String| {
            Failure::new(ErrorCode::StaleGeneration, format!("the message is of generation {asked}, {current}"))
        };
        let Some(active) = &self.generation else {
            return Err(stale("and no generation is active".into()));
        };
        if generation != Some(active.id) {
            return Err(stale(format!("the current one is {}", active.id)));
        }
        let rank = active
            .rank_of(worker)
            .ok_or_else(|| stale(format!("and worker {worker} has no rank in generation {}", active.id)))?;
        Ok(RankInfo {
            rank,
            world_size: active.ranks.len(),
            start_step: active.start_step,
            hand_over: active.hand_over == Some(rank),
        })
    }

    /// The worker's name and id for messages.
    pub(super) fn label(&self, worker: WorkerId) -> String {
        self.members
            .get(&worker)
            .map_or_else(|| format!("worker {worker}"), |m| format!("worker {worker} ({})", m.name))
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Over(_))
    }
}
