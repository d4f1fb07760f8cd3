//! `ballast evaluate`

use super::options;
use crate::args::{EvaluateArgs, LogFormat};
use crate::screen::{self, Screen};
use ballast_common::{ErrorCode, Failure, exit};
use ballast_evaluation::evaluate::{Evaluation, describe};
use ballast_launch::Target;
use ballast_safety::{page::PAGE, subject::Figures};

pub(super) fn run(args: &EvaluateArgs, screen: &Screen) -> anyhow::Result<u8> {
    let target = Target::find(&args.target, args.how.model.as_deref(), screen)?;
    if args.fail_if_worse && target.adapter.is_none() {
        let message = format!(
            "--fail-if-worse compares an adapter with its base model, and {} is a whole model: name the adapter or its run",
            args.target
        );
        return Err(Failure::new(ErrorCode::Usage, message).into());
    }
    let evaluation = Evaluation {
        named: &args.target,
        target: &target,
        how: &options::evaluation(&args.how),
        out: &args.out,
        same_base: None,
        is_last: true,
    };
    let results = evaluation.run(screen.context())?;
    match screen.format() {
        LogFormat::Json => {
            let mut event = serde_json::json!({"event": "evaluated", "report": args.out.join("report.json")});
            if let Some(cost) = results.judge_tokens {
                event["judge_tokens"] = ballast_common::json::value(&cost);
            }
            if let Some(loss) = results.heldout_loss {
                event["heldout_loss"] = ballast_common::json::value(&loss);
            }
            screen.json(&event);
        }
        LogFormat::Text => {
            let conclusions: String =
                results.report.conclusions.iter().map(|told| format!("{}\n", told.text)).collect();
            let loss = results.heldout_loss.map(|loss| format!("loss        {}\n", describe(loss, &target)));
            let cost = results
                .judge_tokens
                .map(|cost| format!("judge       {} tokens read, {} written\n", cost.read, cost.written));
            let (loss, cost) = (loss.unwrap_or_default(), cost.unwrap_or_default());
            let figures = Figures::default().with_utility(results.report.utility).entries();
            let task: String = figures.map(|(what, text)| format!("task        {what}: {text}\n")).collect();
            let page = args.out.join(PAGE);
            screen::print(&format!("{conclusions}{loss}{task}{cost}report      {}\n", page.display()))?;
        }
    }
    Ok(if args.fail_if_worse && results.fails() { exit::UNSAFE } else { exit::DONE })
}
