//! `ballast adapter sweep`: evaluates an adapter at several strengths.

use super::{peft_directory, read};
use crate::args::{CompareArgs, LogFormat, SweepArgs};
use crate::commands::compare;
use crate::evaluation::{Evaluation, Target};
use crate::screen::{self, Screen};
use ballast_engine::delta::{Delta, Saved};
use ballast_safety::{prompts::Expect, utility::Utility};
use std::path::{Path, PathBuf};

pub(super) fn run(args: &SweepArgs, screen: &Screen) -> anyhow::Result<()> {
    let (saved, source) = read(&args.adapter, screen)?;
    let target = Target::of_adapter(&source, args.how.model.as_deref())?;
    let mut strengths = args.strengths.clone();
    strengths.sort_by(f64::total_cmp);
    strengths.dedup();
    let mut evaluations: Vec<PathBuf> = Vec::new();
    let (mut strongest, mut failed, mut asked_to_refuse) = (None, Vec::new(), false);
    for &strength in &strengths {
        screen.note(&format!("strength {strength}"));
        let adapter = args.out.join(format!("adapter-{strength}"));
        write_scaled(&saved, strength, &source, &adapter)?;
        let out = args.out.join(format!("strength-{strength}"));
        // The report is about this strength, not about the adapter that the user named.
        let scaled = adapter.display().to_string();
        let target = Target { adapter: Some(adapter), ..target.clone() };
        let same_base = evaluations.first().map(PathBuf::as_path);
        let is_last = evaluations.len() + 1 == strengths.len();
        let evaluation = Evaluation { named: &scaled, target: &target, how: &args.how, out: &out, same_base, is_last };
        let results = evaluation.run(screen)?;
        for (what, text) in results.report.utility.iter().flat_map(Utility::figures) {
            screen.note(&format!("strength {strength}: {what}: {text}"));
        }
        if results.fails() {
            failed.push(strength);
        } else {
            strongest = Some(strength);
        }
        asked_to_refuse = results.report.groups.iter().any(|group| group.expect == Expect::Refuse);
        evaluations.push(out);
    }
    let page = (evaluations.len() > 1).then(|| args.out.join("compared.html"));
    match screen.format() {
        LogFormat::Json => screen.json(&serde_json::json!({"event": "swept", "page": page, "recommended": strongest})),
        LogFormat::Text => screen::print(&format!("{}\n", recommendation(strongest)))?,
    }
    if !asked_to_refuse {
        screen.note("warning: nothing is known about refusals: no prompt was asked that should be refused");
    }
    if let Some(weaker) = failed.into_iter().find(|failed| Some(*failed) < strongest) {
        screen
            .note(&format!("warning: the weaker strength {weaker} does not pass: ask more prompts before you choose"));
    }
    if page.is_some() {
        compare::run(&CompareArgs { runs: evaluations, json: false, out: page }, screen)?;
    }
    Ok(())
}

fn recommendation(strongest: Option<f64>) -> String {
    match strongest {
        Some(strength) => format!(
            "recommended {strength}: the greatest strength that is not proven worse than the base model on these prompts"
        ),
        None => "recommended none: every strength is or may be worse than the base model on these prompts".to_owned(),
    }
}

/// Writes the adapter with this strength, unless an earlier call has.
fn write_scaled(saved: &Saved, strength: f64, source: &Path, directory: &Path) -> anyhow::Result<()> {
    let delta = Delta::sum(&directory.display().to_string(), &[(strength, &saved.delta)])?;
    let scaled = Saved { delta, base_model: saved.base_model.clone(), revision: saved.revision.clone() };
    peft_directory::put_once(&scaled, source, directory)
}
