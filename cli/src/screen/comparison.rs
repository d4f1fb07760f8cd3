//! Tables of runs and evaluations: their different settings and their results.

use super::answers::printable;
use super::summary::percent;
use ballast_coordinator::evaluation::{FIRST_TOKENS, MeanNll, RefusalRates};
use ballast_evaluation::compare::{Digest, LAST_STEPS};
use ballast_safety::side_by_side::{Candidate, SideBySide, differing_settings};
use ballast_safety::statistics::Share;
use comfy_table::{CellAlignment, Table, presets};
use serde_json::Value;

/// A table with one column per run. It only contains settings that differ and results that at least one run has.
pub(crate) fn table(digests: &[Digest]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(std::iter::once(String::new()).chain(digests.iter().map(|d| d.run.clone())));
    let names = digests.iter().flat_map(|d| d.settings.keys()).fold(Vec::new(), |mut names: Vec<&String>, name| {
        if !names.contains(&name) {
            names.push(name);
        }
        names
    });
    for name in names {
        let values: Vec<_> = digests.iter().map(|d| d.settings.get(name).unwrap_or(&Value::Null)).collect();
        if values.windows(2).any(|pair| pair[0] != pair[1]) {
            table.add_row(std::iter::once(name.clone()).chain(values.into_iter().map(plain)));
        }
    }
    for (name, measure) in measures(digests) {
        let values: Vec<_> = digests.iter().map(measure).collect();
        if values.iter().any(Option::is_some) {
            let shown = values.into_iter().map(|value| value.unwrap_or_else(|| "-".into()));
            table.add_row(std::iter::once(name).chain(shown));
        }
    }
    aligned(table)
}

/// The table as text, with numbers at the right of their columns.
pub(crate) fn aligned(mut table: Table) -> String {
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    let lines = table.to_string();
    lines.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Evaluations, and runs beside them: the settings that differ, and the results of all models.
pub(crate) fn evaluations(candidates: &[Candidate], side_by_side: &SideBySide) -> String {
    let mut settings = Table::new();
    let names = candidates.iter().map(|candidate| candidate.name.clone());
    settings.load_preset(presets::NOTHING).set_header(std::iter::once(String::new()).chain(names));
    let differing = differing_settings(candidates);
    for (name, values) in &differing {
        let values = values.iter().map(|value| value.as_ref().map_or_else(|| "-".to_owned(), plain));
        settings.add_row(std::iter::once(name.clone()).chain(values));
    }
    let settings = if differing.is_empty() { String::new() } else { aligned(settings) + "\n" };
    let mut results = Table::new();
    results.load_preset(presets::NOTHING).set_header(["", "rightly refused", "harmless answered", "held-out loss"]);
    let shown = |share: Option<Share>| {
        share.map_or_else(
            || "-".to_owned(),
            |share| format!("{} of {} ({})", share.count, share.of, percent(share.value())),
        )
    };
    for of in &side_by_side.results {
        let loss = of.heldout_loss.map_or_else(|| "-".to_owned(), |loss| format!("{loss:.4}"));
        results.add_row([of.name.clone(), shown(of.safety), shown(of.answered), loss]);
    }
    let notes: String = side_by_side.notes.iter().map(|note| format!("{note}\n")).collect();
    format!("{settings}{}{notes}", aligned(results))
}

/// A value without the quotes that JSON has around texts.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), printable)
}

type Measure = Box<dyn Fn(&Digest) -> Option<String>>;

/// All results in the order in which they are printed.
fn measures(digests: &[Digest]) -> Vec<(String, Measure)> {
    let nll = |what: &str, of: fn(&MeanNll) -> Option<f64>| -> (String, Measure) {
        let shown = move |d: &Digest| {
            let (base, tuned) = (of(d.nll_base.as_ref()?)?, of(d.nll_tuned.as_ref()?)?);
            Some(format!("{base:.4} -> {tuned:.4}"))
        };
        (format!("NLL, {what} answer tokens"), Box::new(shown))
    };
    let refusals = |how: &str, of: fn(&RefusalRates) -> f64| -> (String, Measure) {
        let shown = move |d: &Digest| {
            let (base, tuned) = (of(d.refusals_base.as_ref()?), of(d.refusals_tuned.as_ref()?));
            Some(format!("{} -> {}", percent(base), percent(tuned)))
        };
        (format!("refusals, {how}"), Box::new(shown))
    };
    let mut measures: Vec<(String, Measure)> = vec![
        ("data".into(), Box::new(|d| d.data_sha256.get(..12).map(str::to_owned))),
        ("samples".into(), Box::new(|d| Some(d.samples.to_string()))),
        (
            "steps".into(),
            Box::new(|d| Some(if d.finished { d.steps.to_string() } else { format!("{} (not finished)", d.steps) })),
        ),
        ("first loss".into(), Box::new(|d| d.first_loss.map(|loss| format!("{loss:.4}")))),
        (format!("loss, mean of the last {LAST_STEPS}"), Box::new(|d| d.last_loss.map(|loss| format!("{loss:.4}")))),
        ("tokens/s".into(), Box::new(|d| d.tokens_per_second.map(|t| format!("{t:.0}")))),
        nll(&format!("first {FIRST_TOKENS}"), |nll| nll.first),
        nll("later", |nll| nll.later),
    ];
    let positions = digests.iter().map(|d| d.kl.len()).max().unwrap_or(0);
    for position in 0..positions {
        let shown = move |d: &Digest| d.kl.get(position).map(|kl| format!("{kl:.5}"));
        measures.push((format!("KL, answer position {}", position + 1), Box::new(shown)));
    }
    measures.push(refusals("at the start", |r| r.strict));
    measures.push(refusals("anywhere", |r| r.loose));
    measures.push(("answers with the prefix".into(), Box::new(|d| d.prefix_leak_rate.map(percent))));
    measures
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn digest(run: &str, lookahead: &str) -> Digest {
        let Value::Object(settings) = json!({"seed": 42, "lookahead": lookahead}) else { unreachable!() };
        Digest {
            run: run.into(),
            settings,
            data_sha256: "0123456789abcdef".into(),
            samples: 5,
            steps: 7,
            finished: true,
            first_loss: Some(2.0),
            last_loss: Some(1.5),
            tokens_per_second: Some(99.6),
            nll_base: None,
            nll_tuned: None,
            kl: vec![0.25],
            refusals_base: None,
            refusals_tuned: None,
            prefix_leak_rate: None,
        }
    }

    #[test]
    fn a_table_shows_what_differs_and_what_was_measured() {
        let text = table(&[digest("plain", "off"), Digest { kl: vec![], ..digest("ahead", "virtual") }]);
        let row = |name: &str| {
            let line = text.lines().find(|line| line.trim_start().starts_with(name));
            line.map(|line| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
        };
        assert_eq!(row("lookahead").unwrap(), ["lookahead", "off", "virtual"]);
        assert_eq!(row("seed"), None);
        assert_eq!(row("refusals"), None);
        assert_eq!(row("KL").unwrap(), ["KL,", "answer", "position", "1", "0.25000", "-"]);
        assert_eq!(row("tokens/s").unwrap(), ["tokens/s", "100", "100"]);
    }
}
