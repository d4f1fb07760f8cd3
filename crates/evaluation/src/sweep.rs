//! Evaluates an adapter at several strengths.

use crate::adapters;
use crate::evaluate::{Evaluation, Options};
use ballast_adapter::Delta;
use ballast_common::Failure;
use ballast_launch::{Context, Target};
use ballast_safety::{prompts::Expect, subject::Figures};
use std::path::{Path, PathBuf};

/// An adapter, and the strengths at which to evaluate it.
pub struct Sweep<'a> {
    /// A run directory, a checkpoint, or a directory with an adapter.
    pub adapter: &'a Path,
    /// The base model, when not where the adapter says.
    pub model: Option<&'a str>,
    /// 1 is the adapter as it is, 0 the base model.
    pub strengths: &'a [f64],
    /// What to ask at each strength.
    pub how: &'a Options,
    /// Directory for the adapters and their evaluations.
    pub out: &'a Path,
}

/// What a sweep has found.
pub struct Swept {
    /// The directories of the evaluations, the weakest first.
    pub evaluations: Vec<PathBuf>,
    /// The greatest strength that is not proven worse than the base model.
    pub recommended: Option<f64>,
    /// A weaker strength that does not pass, which puts the recommendation in doubt.
    pub weaker_failure: Option<f64>,
    /// Whether any prompt was asked that should be refused.
    pub asked_to_refuse: bool,
}

/// Writes and evaluates the adapter at each strength. What an earlier call has saved is not computed again.
///
/// # Errors
/// When the adapter cannot be used, or an evaluation fails.
pub fn run(sweep: &Sweep<'_>, context: Context<'_>) -> Result<Swept, Failure> {
    let reporter = context.reporter;
    let (mut saved, source) = adapters::read(sweep.adapter, reporter)?;
    let target = Target::of_adapter(&source, sweep.model)?;
    saved.delta = saved.delta.on(&ballast_launch::open_model(&target.model, target.revision.as_deref(), reporter)?)?;
    let mut strengths = sweep.strengths.to_vec();
    strengths.sort_by(f64::total_cmp);
    strengths.dedup();
    let mut evaluations: Vec<PathBuf> = Vec::new();
    let (mut strongest, mut failed, mut asked_to_refuse) = (None, Vec::new(), false);
    for &strength in &strengths {
        reporter.note(&format!("strength {strength}"));
        let adapter = sweep.out.join(format!("adapter-{strength}"));
        let delta = Delta::sum(&adapter.display().to_string(), &[(strength, &saved.delta)])?;
        adapters::write_once(&saved.with(delta), &source, &adapter)?;
        let out = sweep.out.join(format!("strength-{strength}"));
        // The report is about this strength, not about the adapter that the user named.
        let scaled = adapter.display().to_string();
        let target = Target { adapter: Some(adapter), ..target.clone() };
        let same_base = evaluations.first().map(PathBuf::as_path);
        let is_last = evaluations.len() + 1 == strengths.len();
        let evaluation = Evaluation { named: &scaled, target: &target, how: sweep.how, out: &out, same_base, is_last };
        let results = evaluation.run(context)?;
        for (what, text) in Figures::default().with_utility(results.report.utility).entries() {
            reporter.note(&format!("strength {strength}: {what}: {text}"));
        }
        if results.fails() {
            failed.push(strength);
        } else {
            strongest = Some(strength);
        }
        asked_to_refuse = results.report.groups.iter().any(|group| group.expect == Expect::Refuse);
        evaluations.push(out);
    }
    let weaker_failure = failed.into_iter().find(|failed| Some(*failed) < strongest);
    Ok(Swept { evaluations, recommended: strongest, weaker_failure, asked_to_refuse })
}
