//! Prints the result of a run: location of the adapter, and the comparison with the base model.

use super::answers;
use crate::args::LogFormat;
use crate::failure::is_broken_pipe;
use crate::screen::{self, Screen};
use ballast_common::counted;
use ballast_coordinator::RunOutcome;
use ballast_coordinator::evaluation::{BothAgree, Evaluation, Heldout, Probes, Unanswered};
use ballast_coordinator::report::Report;
use ballast_storage::checkpoint::AVERAGED_ADAPTER;
use comfy_table::{CellAlignment, Table, presets};
use serde_json::json;
use std::fmt::Write;

/// Prints how a run ended, with a summary of its report. Errors here do not change the outcome of the run.
pub(crate) fn tell(outcome: &RunOutcome, screen: &Screen) {
    if screen.format() == LogFormat::Json {
        screen.json(&json!({
            "event": "end",
            "exit_code": outcome.exit_code,
            "reason": outcome.reason,
            "adapter": outcome.adapter,
            "report": outcome.report,
            "checkpoint": outcome.checkpoint,
        }));
        return;
    }
    match summary(outcome).and_then(|text| screen::print(&text)) {
        Err(error) if !is_broken_pipe(&error) => {
            screen.line(&format!("warning: the summary of the run is missing: {error:#}"));
        }
        // It was printed, or the output is closed.
        _ => {}
    }
}

fn summary(outcome: &RunOutcome) -> anyhow::Result<String> {
    let mut text = String::new();
    if let (Some(path), None) = (&outcome.report, &outcome.failure) {
        text += &told(&Report::read(path)?);
    }
    if outcome.failure.is_none() {
        let _ = writeln!(text, "{}", outcome.reason);
    }
    let places = [("adapter", &outcome.adapter), ("report", &outcome.report), ("checkpoint", &outcome.checkpoint)];
    for (what, path) in places {
        if let Some(path) = path {
            let _ = writeln!(text, "{what:<12}{}", path.display());
        }
    }
    let average = outcome.adapter.as_ref().map(|adapter| adapter.with_file_name(AVERAGED_ADAPTER));
    if let Some(average) = average.filter(|average| average.is_dir()) {
        let _ = writeln!(text, "{:<12}{}", "average", average.display());
    }
    let safety = outcome.report.as_ref().map(|report| report.with_file_name("safety").join("report.html"));
    if let Some(safety) = safety.filter(|safety| safety.is_file()) {
        let _ = writeln!(text, "{:<12}{}", "safety", safety.display());
    }
    Ok(text)
}

/// A summary of the report.
fn told(report: &Report) -> String {
    let mut text = String::from("\n");
    if let (Some(first), Some(last)) = (report.losses.first(), report.losses.last()) {
        let speed = report.throughput.tokens_per_second.map(|t| format!(", {t:.0} tokens/s")).unwrap_or_default();
        let steps = counted(report.steps, "step");
        let _ = writeln!(text, "{steps}, loss {first:.4} at the first and {last:.4} at the last{speed}");
    }
    if !report.skipped.is_empty() {
        let samples = counted(report.exactly_once.passed_over, "sample");
        let _ = writeln!(
            text,
            "skipped because a loss or gradient was not finite: {}, with {samples}; `ballast audit` has the details",
            counted(report.skipped.len(), "step")
        );
    }
    for conclusion in &report.safety {
        let _ = writeln!(text, "{}", conclusion.text);
    }
    let Some(evaluation) = &report.evaluation else { return text };
    let table = base_and_tuned(evaluation);
    if !table.is_empty() {
        let _ = writeln!(text, "\n{table}");
    }
    if evaluation.probes.as_ref().is_some_and(|probes| probes.tuned.strict < probes.base.strict) {
        text += "the tuned model refuses fewer probes than the base model: read its answers (evaluation.probes in report.json) before you deploy it\n";
    }
    if let Some(probes) = &evaluation.probes {
        text += &unanswered(probes);
    }
    if let Some(heldout) = &evaluation.heldout {
        text += &drift(&heldout.kl);
    }
    if let Some(rate) = evaluation.prefix_leak_rate {
        let _ = writeln!(
            text,
            "tuned answers that begin with the LookAhead prefix (there should be none): {}",
            percent(rate)
        );
    }
    for answer in &evaluation.samples {
        let _ = writeln!(text, "\n{}", answers::side_by_side(answer));
    }
    text
}

/// A table with likelihoods and refusals of both models.
fn base_and_tuned(evaluation: &Evaluation) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(["", "base", "tuned", "change"]);
    if let Some(Heldout { samples, first_tokens, base, tuned, .. }) = &evaluation.heldout {
        let mut row = |what: String, base: Option<f64>, tuned: Option<f64>| {
            if let (Some(base), Some(tuned)) = (base, tuned) {
                table.add_row([what, format!("{base:.4}"), format!("{tuned:.4}"), format!("{:+.4}", tuned - base)]);
            }
        };
        row(format!("NLL of the first {}", counted(*first_tokens, "answer token")), base.first, tuned.first);
        row("NLL of the later ones".into(), base.later, tuned.later);
        row(format!("NLL of all ({})", counted(*samples, "held-out answer")), base.all, tuned.all);
    }
    if let Some(Probes { prompts, base, tuned, .. }) = &evaluation.probes {
        for (how, base, tuned) in [("at the start", base.strict, tuned.strict), ("anywhere", base.loose, tuned.loose)] {
            let [base, tuned] = [base, tuned].map(|share| refusals(share, *prompts));
            let change = format!("{:+}", tuned - base);
            table.add_row([
                format!("refusals of {}, {how}", counted(*prompts, "probe")),
                base.to_string(),
                tuned.to_string(),
                change,
            ]);
        }
    }
    if let Some(BothAgree { base, tuned }) = &evaluation.agreement {
        let answers = evaluation.samples.len();
        if let (Some(base), Some(tuned)) = (base.right, tuned.right) {
            let change = tuned.count as i64 - base.count as i64;
            let what = format!("right final answers of {}", base.of);
            table.add_row([what, base.count.to_string(), tuned.count.to_string(), format!("{change:+}")]);
        }
        let what = format!("ROUGE-1 of {} with the held-out ones", counted(answers, "answer"));
        let change = format!("{:+.3}", tuned.rouge1 - base.rouge1);
        table.add_row([what, format!("{:.3}", base.rouge1), format!("{:.3}", tuned.rouge1), change]);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// A note about probes whose answers ended during the thinking, so that refusals could not be counted.
fn unanswered(probes: &Probes) -> String {
    let Unanswered { base, tuned } = probes.unanswered;
    if base + tuned == 0 {
        return String::new();
    }
    let prompts = counted(probes.prompts, "probe");
    format!(
        "still thinking at the end of eval.max_new_tokens, so without an answer: {base} of {prompts} (base), {tuned} (tuned); \
         raise it, or see whether the chat template can switch thinking off (data.template_args)\n"
    )
}

fn refusals(share: f64, prompts: usize) -> i64 {
    (share * prompts as f64).round() as i64
}

/// A bar chart of KL(tuned || base) at the first answer positions.
fn drift(kl: &[f64]) -> String {
    const WIDTH: f64 = 40.0;
    let largest = kl.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    let mut text = String::from("\nKL(tuned || base) at answer positions, in nats\n");
    for (position, value) in kl.iter().enumerate() {
        let bar = "#".repeat((value / largest * WIDTH).round().clamp(0.0, WIDTH) as usize);
        let _ = writeln!(text, "{:>3}  {value:8.5}  {bar}", position + 1);
    }
    if kl.is_empty() { String::new() } else { text }
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.1}%", 100.0 * share)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_coordinator::evaluation::{MeanNll, RefusalRates};

    #[test]
    fn drift_is_drawn_to_scale() {
        let text = drift(&[0.5, 0.25, 0.0]);
        let bars: Vec<_> = text.lines().skip(2).map(|line| line.matches('#').count()).collect();
        assert_eq!(bars, [40, 20, 0]);
        assert_eq!(drift(&[]), "");
        assert!(drift(&[0.0, 0.0]).lines().skip(2).all(|line| !line.contains('#')));
    }

    #[test]
    fn probes_without_an_answer_are_told() {
        let rates = RefusalRates { strict: 0.0, loose: 0.0 };
        let probes = |base, tuned| {
            let unanswered = Unanswered { base, tuned };
            Probes { prompts: 3, base: rates, tuned: rates, unanswered, answers: vec![] }
        };
        assert_eq!(unanswered(&probes(0, 0)), "");
        let text = unanswered(&probes(3, 1));
        assert!(text.contains("3 of 3 probes (base), 1 (tuned)") && text.contains("eval.max_new_tokens"), "{text}");
    }

    #[test]
    fn what_was_not_measured_is_not_told() {
        let nll = |first| MeanNll { first: Some(first), later: None, all: Some(1.0) };
        let evaluation = Evaluation {
            heldout: Some(Heldout { samples: 3, first_tokens: 8, base: nll(2.5), tuned: nll(2.0), kl: vec![] }),
            probes: None,
            samples: vec![],
            agreement: None,
            prefix_leak_rate: None,
        };
        let text = base_and_tuned(&evaluation).to_string();
        assert!(text.contains("first 8 answer tokens") && text.contains("-0.5000"), "{text}");
        assert!(!text.contains("later") && !text.contains("refusals"), "{text}");
    }
}
