//! `ballast inspect`

use super::options;
use crate::args::{InspectArgs, LogFormat};
use crate::screen::{self, Screen};
use ballast_common::exit;
use ballast_evaluation::inspect::{self, Options};
use ballast_safety::inspection::{INSPECTION, Inspection};
use ballast_safety::page::PAGE;
use serde_json::json;
use std::path::Path;

pub(super) fn run(args: InspectArgs, screen: &Screen) -> anyhow::Result<u8> {
    let options = Options {
        target: args.target,
        model: args.model,
        out: args.out,
        prompts: options::prompts(&args.prompts),
        limit: args.limit,
        positions: args.positions,
        strengths: args.strengths,
        seed: args.seed,
        suggest: args.suggest,
        answers: args.answers,
        max_new_tokens: args.max_new_tokens,
        heldout: args.heldout,
        judge: options::judge(&args.judge),
        compute: options::compute(&args.compute),
    };
    let (inspection, out) = inspect::run(&options, screen.context())?;
    tell(&inspection, options.suggest, &out, screen)?;
    Ok(exit::DONE)
}

fn tell(inspection: &Inspection, suggest: bool, out: &Path, screen: &Screen) -> anyhow::Result<()> {
    let mut lines: Vec<String> = inspection.findings().into_iter().map(|finding| finding.text).collect();
    if suggest && inspection.trials.is_empty() {
        lines.push(
            "Nothing was tried: no lost refusals were found that a strength or a layer would give back.".to_owned(),
        );
    }
    if screen.format() == LogFormat::Json {
        screen.json(&json!({"event": "inspected", "report": out.join(INSPECTION), "findings": lines}));
        return Ok(());
    }
    lines.extend(inspection.trials.iter().filter_map(|trial| Some(format!("adapter     {}", trial.adapter.as_ref()?))));
    screen::print(&format!("{}\nreport      {}\n", lines.join("\n"), out.join(PAGE).display()))
}
