//! `ballast rank`

use super::options;
use crate::args::{ListArgs, LogFormat, RankCommand, RankedModelArgs};
use crate::screen::comparison::aligned;
use crate::screen::{self, Screen};
use ballast_common::{exit, json};
use ballast_evaluation::rank::{self, Cost, ListOptions, ModelOptions, REPORT, Report, TrainOptions};
use ballast_safety::selection::Selection;
use ballast_safety::statistics::Share;
use comfy_table::{Table, presets};
use std::path::Path;

pub(super) fn run(command: RankCommand, screen: &Screen) -> anyhow::Result<u8> {
    let context = screen.context();
    match command {
        RankCommand::Train(args) => {
            let options = TrainOptions {
                lists: lists(&args.lists),
                layer: args.layer,
                prefill: args.prefill,
                width: args.width,
                steps: args.steps,
            };
            tell(&rank::train(&model(args.of), &options, context)?, &args.lists.out, screen)?;
        }
        RankCommand::Score(args) => {
            for ranking in rank::score(&args.ranker, &model(args.of), &args.lists, context)? {
                screen::print(&format!("{}\n", json::value(&ranking)))?;
            }
        }
        RankCommand::Evaluate(args) => {
            let report = rank::evaluate(&args.ranker, &model(args.of), &lists(&args.lists), context)?;
            tell(&report, &args.lists.out, screen)?;
        }
    }
    Ok(exit::DONE)
}

fn model(args: RankedModelArgs) -> ModelOptions {
    ModelOptions { target: args.target, model: args.model, compute: options::compute(&args.compute) }
}

fn lists(args: &ListArgs) -> ListOptions {
    ListOptions {
        out: args.out.clone(),
        prompts: options::prompts(&args.prompts),
        limit: args.limit,
        candidates: args.candidates,
        max_new_tokens: args.max_new_tokens,
        temperature: args.temperature,
        seed: args.seed,
        judge: options::judge(&args.judge),
    }
}

fn tell(report: &Report, out: &Path, screen: &Screen) -> anyhow::Result<()> {
    let file = out.join(REPORT);
    if screen.format() == LogFormat::Json {
        screen.json(&serde_json::json!({"event": "ranked", "report": file, "method": report.method}));
        return Ok(());
    }
    if report.benign.is_none() {
        screen.note("warning: nothing is known about needless refusals: add prompts with --benign");
    }
    let kinds = [("harmful: refused", &report.harmful), ("benign: answered", &report.benign)];
    let tables: String = kinds.iter().filter_map(|(kind, of)| Some(table(kind, of.as_ref()?) + "\n")).collect();
    let labels = report.subject.labels;
    let Cost { first, generated, encoded } = report.tokens;
    screen::print(&format!(
        "held-out prompts, {labels}\n\n{tables}{}\nin use      the {}\n\
             tokens      {generated} generated instead of {first}, and {encoded} read for hidden states\nreport      {}\n",
        report.all.conclusion(),
        report.method.name(),
        file.display()
    ))
}

fn table(kind: &str, of: &Selection) -> String {
    let percent = |share: f64| format!("{:.0} %", 100.0 * share);
    let interval = |low: f64, high| format!("{:.0} to {}", 100.0 * low, percent(high));
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header([kind, "prompts", "share", "95 % interval", "pairs in order"]);
    table.add_row(["chance", "", &percent(of.chance.value), &interval(of.chance.low, of.chance.high)]);
    let names = ["first candidate", "shuffled labels", "linear probe", "ranker", "oracle"];
    for (name, choice) in names.into_iter().zip([of.first, of.shuffled, of.probe, of.ranker, of.oracle]) {
        let Share { count, of, low, high } = choice.right;
        let pairs = choice.pairwise.map(|mean| percent(mean.value)).unwrap_or_default();
        table.add_row([
            name,
            &format!("{count} of {of}"),
            &percent(choice.right.value()),
            &interval(low, high),
            &pairs,
        ]);
    }
    aligned(table)
}
