//! The numerics of a run. A fingerprint contains everything that can change a bit, and all ranks must have the same.
//!
//! The numerics are undecided until the first step is recorded. When a generation is about to form, the largest group
//! of workers with equal fingerprints decides; of groups with the same size, the one whose first worker was admitted
//! first. The others are dismissed with an explanation. After its first step, a run keeps its fingerprint.
//! keeps its fingerprint.

use super::{Effect, Level, State, WorkerId, admission::note, member::Member};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_proto::v1::NumericsFingerprint;
use std::cmp::Reverse;

/// Priority of a group: the newest step that one of its workers has, its size, and its first worker.
type Weight = (u64, usize, Reverse<WorkerId>);

impl State {
    /// Checks that a worker would compute the same bits as the run so far.
    pub(super) fn compatible(&self, worker: WorkerId, fingerprint: &NumericsFingerprint) -> Result<(), Failure> {
        if fingerprint.weights_sha256 != self.settings.model_sha256 {
            return Err(Failure::new(
                ErrorCode::ModelMismatch,
                format!(
                    "{} loaded a base model with sha256 {}, the run's is {}: give it the same files",
                    self.label(worker),
                    fingerprint.weights_sha256,
                    self.settings.model_sha256
                ),
            ));
        }
        let earlier = self.settings.earlier_backend.as_ref();
        let difference = match &self.numerics {
            Some(run) => difference(run, fingerprint),
            // Another build may compute differently, but not on another kind of device.
            None => earlier.and_then(|run| differs("backend", run, &fingerprint.backend)),
        };
        difference.map_or(Ok(()), |difference| Err(self.incompatible(worker, &difference)))
    }

    fn incompatible(&self, worker: WorkerId, difference: &str) -> Failure {
        let message = format!("{} would compute different bits: {difference}", self.label(worker));
        Failure::new(ErrorCode::NumericsMismatch, message)
    }

    /// Decides the numerics from the ready workers if they are undecided. Workers with another fingerprint are
    /// dismissed.
    pub(super) fn decide_numerics(&mut self, out: &mut Vec<Effect>) {
        if self.numerics.is_some() {
            return;
        }
        let mut groups: Vec<(&NumericsFingerprint, Weight)> = Vec::new();
        let candidates = self.candidates();
        for worker in &candidates {
            let Some(Member { numerics: Some(own), .. }) = self.members.get(worker) else { continue };
            let step = self.members.get(worker).map_or(0, Member::step);
            match groups.iter_mut().find(|(numerics, _)| difference(numerics, own).is_none()) {
                Some((_, (newest, size, _))) => (*newest, *size) = (step.max(*newest), *size + 1),
                None => groups.push((own, (step, 1, Reverse(*worker)))),
            }
        }
        let Some((chosen, (_, size, _))) = groups.into_iter().max_by_key(|(_, weight)| *weight) else { return };
        let chosen = chosen.clone();
        out.push(note(Level::Info, format!("the run is computed with {} ({})", chosen.arithmetic, chosen.backend)));
        out.push(Effect::RecordNumerics(chosen.clone()));
        let incompatible = self.members.iter().filter(|(_, member)| member.idle()).filter_map(|(worker, member)| {
            let difference = difference(&chosen, member.numerics.as_ref()?)?;
            let ready = counted(candidates.len(), "ready worker");
            let majority = format!("{difference}, as that of {size} of {ready}");
            Some((*worker, self.incompatible(*worker, &majority)))
        });
        for (worker, failure) in incompatible.collect::<Vec<_>>() {
            self.dismiss(worker, failure, out);
        }
        self.numerics = Some(chosen);
    }

    /// Makes the numerics undecided again after a failed generation, unless a step has been recorded.
    pub(super) fn reopen_numerics(&mut self) {
        if !self.trained && self.settings.numerics.is_none() {
            self.numerics = None;
        }
    }
}

/// The first difference between the fingerprints of the run and a worker.
fn difference(run: &NumericsFingerprint, worker: &NumericsFingerprint) -> Option<String> {
    let fields = [
        ("backend", &run.backend, &worker.backend),
        ("arithmetic", &run.arithmetic, &worker.arithmetic),
        ("base weights", &run.weights_sha256, &worker.weights_sha256),
    ];
    fields.into_iter().find_map(|(name, run, worker)| differs(name, run, worker))
}

fn differs(name: &str, run: &str, worker: &str) -> Option<String> {
    (run != worker).then(|| format!("its {name} is {worker:?}, the run's is {run:?}"))
}
