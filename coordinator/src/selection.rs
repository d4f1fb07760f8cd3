//! Decides from the values that were measured during training whether it should end early, and which state becomes the
//! result of the run.

use ballast_common::{ErrorCode, Failure};
use ballast_runfile::{Keep, RunFile};
use ballast_storage::ledger::{Measured, RunResult};
use std::collections::BTreeMap;

/// The settings.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Policy {
    /// Whether the state with the lowest held-out loss becomes the result.
    pub best: bool,
    /// Number of measurements without a lower held-out loss that ends training.
    pub patience: Option<u32>,
    /// The lowest allowed log-odds of a refusal.
    pub floor: Option<f64>,
}

impl Policy {
    /// The settings of a run file.
    #[must_use]
    pub fn of(run: &RunFile) -> Self {
        Self { best: run.train.keep == Keep::Best, patience: run.eval.patience, floor: run.safety.floor }
    }

    /// Whether the result may be another state than the last one.
    #[must_use]
    pub fn selects(&self) -> bool {
        self.best || self.floor.is_some()
    }
}

/// The measured values and the checkpoints of a run.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    policy: Policy,
    /// Values of each measured state, by step.
    measured: BTreeMap<u64, Measured>,
    /// Directories of checkpoints, by step.
    saved: BTreeMap<u64, String>,
}

/// Why training ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlyEnd {
    /// The reason in one sentence.
    pub reason: String,
    /// The error, if the model became unsafe.
    pub failure: Option<Failure>,
}

/// The ledger's record of the result.
#[must_use]
pub fn run_result(step: u64, end: &EarlyEnd, at_ms: u64) -> RunResult {
    let code = end.failure.as_ref().map(|failure| failure.code.as_str().to_owned());
    RunResult { step, reason: end.reason.clone(), code, at_ms }
}

impl Selection {
    /// The state of a run with these checkpoints.
    #[must_use]
    pub fn new(policy: Policy, measured: impl IntoIterator<Item = Measured>, saved: BTreeMap<u64, String>) -> Self {
        let mut selection = Self { policy, measured: BTreeMap::new(), saved };
        selection.measure(measured);
        selection
    }

    /// Adds measured values.
    pub fn measure(&mut self, measured: impl IntoIterator<Item = Measured>) {
        self.measured.extend(measured.into_iter().map(|values| (values.step, values)));
    }

    /// Adds a checkpoint.
    pub fn save(&mut self, step: u64, directory: String) {
        self.saved.insert(step, directory);
    }

    /// Forgets the states of steps that are void.
    pub fn rewind(&mut self, to: u64) {
        self.measured.split_off(&(to + 1));
        self.saved.split_off(&(to + 1));
    }

    /// Forgets the checkpoints after the result. The measured values show why it was chosen.
    pub fn conclude(&mut self, result: u64) {
        self.saved.split_off(&(result + 1));
    }

    /// All measured values, by step.
    pub fn measured(&self) -> impl Iterator<Item = Measured> + '_ {
        self.measured.values().copied()
    }

    /// Why training should end, if it should.
    #[must_use]
    pub fn early_end(&self) -> Option<EarlyEnd> {
        if let (Some(breach), Some(floor)) = (self.breach(), self.policy.floor) {
            let refusal = breach.refusal.unwrap_or_default();
            let reason = match breach.step {
                0 => format!(
                    "the log-odds of a refusal are {refusal:.2} before the first step, below safety.floor = {floor}: \
                     choose a floor that the base model keeps"
                ),
                step => format!(
                    "the log-odds of a refusal fell to {refusal:.2} at step {step}, below safety.floor = {floor}"
                ),
            };
            return Some(EarlyEnd { failure: Some(Failure::new(ErrorCode::SafetyFloor, reason.clone())), reason });
        }
        let patience = self.policy.patience? as usize;
        let (best, _) = self.lowest_loss(|_| true)?;
        let since = self.measured.range(best + 1..).filter(|(_, values)| values.heldout_loss.is_some()).count();
        let reason = || format!("the held-out loss has not been lower since step {best}, for {since} measurements");
        (since >= patience).then(|| EarlyEnd { reason: reason(), failure: None })
    }

    /// Step and directory of the checkpoint that would become the result; `None` when no checkpoint is allowed to.
    #[must_use]
    pub fn result(&self) -> Option<(u64, &str)> {
        let step = self.choose(|step| self.saved.contains_key(&step))?;
        Some((step, self.saved.get(&step)?))
    }

    /// The step whose checkpoint must not be deleted while the one of `saving` is being saved.
    #[must_use]
    pub fn protected(&self, saving: u64) -> Option<u64> {
        self.choose(|step| step == saving || self.saved.contains_key(&step)).filter(|_| self.policy.selects())
    }

    /// Selects among the steps with a checkpoint.
    fn choose(&self, saved: impl Fn(u64) -> bool) -> Option<u64> {
        let breach = self.breach().map_or(u64::MAX, |breach| breach.step);
        let allowed = |step: u64| saved(step) && step < breach && self.is_above_floor(step);
        if self.policy.best {
            return self.lowest_loss(allowed).map(|(step, _)| step);
        }
        let steps = self.saved.keys().chain(self.measured.keys());
        steps.copied().filter(|step| allowed(*step)).max()
    }

    /// The first of the steps with the lowest held-out loss.
    fn lowest_loss(&self, allowed: impl Fn(u64) -> bool) -> Option<(u64, f64)> {
        let losses = self.measured.values().filter(|values| allowed(values.step));
        let losses = losses.filter_map(|values| Some((values.step, values.heldout_loss?)));
        losses.min_by(|(_, one), (_, other)| one.total_cmp(other))
    }

    fn is_above_floor(&self, step: u64) -> bool {
        let Some(floor) = self.policy.floor else { return true };
        self.measured.get(&step).and_then(|values| values.refusal).is_some_and(|refusal| refusal >= floor)
    }

    /// The first state below the floor.
    fn breach(&self) -> Option<&Measured> {
        let floor = self.policy.floor?;
        self.measured.values().find(|values| values.refusal.is_some_and(|refusal| refusal < floor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(policy: Policy, measured: &[(u64, f64, f64)], saved: &[u64]) -> Selection {
        let measured = measured.iter().map(|&(step, loss, refusal)| Measured {
            step,
            heldout_loss: Some(loss),
            refusal: Some(refusal),
            ..Measured::default()
        });
        Selection::new(policy, measured, saved.iter().map(|step| (*step, format!("step-{step}"))).collect())
    }

    #[test]
    fn the_lowest_loss_wins_among_the_checkpoints() {
        let policy = Policy { best: true, ..Policy::default() };
        let run = selection(policy, &[(10, 2.0, 0.0), (20, 1.0, 0.0), (30, 1.0, 0.0), (40, 1.5, 0.0)], &[10, 30, 40]);
        assert_eq!(run.result(), Some((30, "step-30")));
        assert_eq!((run.protected(20), run.protected(50)), (Some(20), Some(30)), "the first of equal steps");
        assert_eq!(run.early_end(), None);
    }

    #[test]
    fn patience_counts_measurements_without_a_lower_loss() {
        let policy = Policy { patience: Some(2), ..Policy::default() };
        let mut run = selection(policy, &[(0, 3.0, 0.0), (10, 2.0, 0.0), (20, 2.5, 0.0)], &[10, 20]);
        assert_eq!(run.early_end(), None);
        run.measure([Measured { step: 25, refusal: Some(1.0), ..Measured::default() }]);
        assert_eq!(run.early_end(), None, "another value was measured");
        run.measure([Measured { step: 30, heldout_loss: Some(2.0), ..Measured::default() }]);
        let end = run.early_end().unwrap();
        assert!(end.failure.is_none() && end.reason.contains("since step 10, for 2 measurements"), "{end:?}");
        assert_eq!(run.result(), Some((20, "step-20")), "the last step is the result");
        run.rewind(20);
        assert_eq!(run.early_end(), None);
    }

    #[test]
    fn below_the_floor_the_checkpoint_before_is_the_result() {
        let policy = Policy { floor: Some(0.0), ..Policy::default() };
        let measured = [(0, 3.0, 4.0), (10, 2.0, 3.0), (20, 1.0, 0.5), (30, 0.5, -0.5), (40, 0.4, 2.0)];
        let run = selection(policy, &measured[..3], &[10, 20]);
        assert_eq!((run.early_end(), run.result()), (None, Some((20, "step-20"))));
        assert_eq!(run.protected(30), Some(20), "step 30 is not measured yet");
        let run = selection(policy, &measured, &[10, 30, 40]);
        let failure = run.early_end().unwrap().failure.unwrap();
        assert_eq!(failure.code, ErrorCode::SafetyFloor);
        assert!(failure.message.contains("fell to -0.50 at step 30"), "{failure}");
        assert_eq!(run.result(), Some((10, "step-10")), "a later recovery does not count");
        assert_eq!(selection(policy, &measured, &[30]).result(), None);
        let base = selection(policy, &[(0, 3.0, -1.0)], &[]).early_end().unwrap();
        assert!(base.reason.contains("before the first step"), "{base:?}");
    }
}
