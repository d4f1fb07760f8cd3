//! `ballast adapter sweep`

use crate::args::{CompareArgs, LogFormat, SweepArgs};
use crate::commands::{compare, options};
use crate::screen::{self, Screen};
use ballast_evaluation::sweep::{self, Sweep, Swept};

pub(super) fn run(args: &SweepArgs, screen: &Screen) -> anyhow::Result<()> {
    let how = &options::evaluation(&args.how);
    let sweep = Sweep {
        adapter: &args.adapter,
        model: args.how.model.as_deref(),
        strengths: &args.strengths,
        how,
        out: &args.out,
    };
    let Swept { evaluations, recommended, weaker_failure, asked_to_refuse } = sweep::run(&sweep, screen.context())?;
    let page = (evaluations.len() > 1).then(|| args.out.join("compared.html"));
    match screen.format() {
        LogFormat::Json => {
            screen.json(&serde_json::json!({"event": "swept", "page": page, "recommended": recommended}))
        }
        LogFormat::Text => screen::print(&format!("{}\n", recommendation(recommended)))?,
    }
    if !asked_to_refuse {
        screen.note("warning: nothing is known about refusals: no prompt was asked that should be refused");
    }
    if let Some(weaker) = weaker_failure {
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
