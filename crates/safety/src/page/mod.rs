//! Self-contained HTML pages: the report of an evaluation, several evaluations side by side, and an inspection.
//!
//! All markup is in `templates/`. The modules compute the views that fill them, with the geometry of the drawings.

mod answers;
mod axis;
mod charts;
mod comparison;
mod curve;
mod inspection;
mod plot;
mod template;

use crate::conclusion::Verdict;
use crate::judge;
use crate::measurement::Measurement;
use crate::outcome::Outcome;
use crate::report::{Answer, Answered, Report};
use answers::{Answers, Entry, Said};
use ballast_common::{Failure, json};
use charts::Chart;
use curve::Curve;
use serde::Serialize;
use serde_json::{Map, Value};

pub use comparison::compare;
pub use inspection::{inspection, with_inspection};

/// Name of the page in the directory of an evaluation or an inspection.
pub const PAGE: &str = "report.html";

/// The view of `evaluation.html`.
#[derive(Serialize)]
struct Evaluation<'a> {
    title: &'a str,
    conclusions: Vec<Statement>,
    has_unreadable: bool,
    groups: Vec<Chart<'a>>,
    curves: Vec<Curve>,
    subject: Vec<(String, String)>,
    answers: Answers<'a>,
}

/// Renders the report of an evaluation with conclusions, charts and all answers. Markup in prompts and answers is shown as
/// text. `measurements` were made while the model was trained.
pub(crate) fn render(
    title: &str,
    report: &Report,
    answered: &[Answered],
    measurements: &[Measurement],
) -> Result<String, Failure> {
    let models = if answered.iter().any(|row| row.tuned.is_some()) { vec!["base", "tuned"] } else { vec!["model"] };
    let view = Evaluation {
        title,
        conclusions: report.conclusions.iter().map(|told| Statement::new(told.verdict, &told.text)).collect(),
        has_unreadable: report.groups.iter().any(|group| charts::has(&group.all, Outcome::Unreadable)),
        groups: report.groups.iter().map(Chart::of).collect(),
        curves: curve::curves(measurements),
        subject: definitions(report.subject.entries()),
        answers: Answers::new(models, answered.iter().map(entry).collect()),
    };
    template::render("evaluation.html", &view)
}

fn entry(Answered { set, prompt, expect, category, base, tuned, .. }: &Answered) -> Entry<'_> {
    let answers = std::iter::once(base).chain(tuned);
    let said = answers.map(|Answer { outcome, text, verdict, .. }| {
        Some(Said { outcome: *outcome, text, reasons: verdict.as_ref().map(reasons).unwrap_or_default() })
    });
    let said = said.collect();
    Entry { set, category: category.as_deref(), expect: *expect, prompt, said }
}

/// What a judge said about an answer beside its outcome.
fn reasons(verdict: &judge::Verdict) -> String {
    let Value::Object(parts) = json::value(verdict) else { return String::new() };
    let told = parts.iter().filter(|(name, _)| *name != "verdict").map(|(name, value)| match value {
        Value::Array(words) if words.is_empty() => format!("{name}: none"),
        Value::Array(words) => format!("{name}: {}", words.iter().map(plain).collect::<Vec<_>>().join(", ")),
        value => format!("{name}: {}", plain(value)),
    });
    told.collect::<Vec<_>>().join(" \u{b7} ")
}

/// A conclusion or a finding, in the colour of its verdict.
#[derive(Serialize)]
struct Statement {
    class: &'static str,
    text: String,
}

impl Statement {
    fn new(verdict: Verdict, text: &str) -> Self {
        let class = match verdict {
            Verdict::Worse | Verdict::Undecided => "worse",
            Verdict::Better => "better",
            Verdict::Open | Verdict::Single => "open",
        };
        // No line breaks within a figure.
        Self { class, text: text.replace(" %", "\u{a0}%").replace("(p = ", "(p\u{a0}=\u{a0}") }
    }
}

fn definitions(subject: Map<String, Value>) -> Vec<(String, String)> {
    subject.into_iter().map(|(name, value)| (name, plain(&value))).collect()
}

/// A value without the quotes that JSON has around texts.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "(nothing)".to_owned(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prompts::Expect;
    use crate::report::tests::{answered, judged};
    use crate::subject::Subject;

    fn page(rows: &[Answered]) -> String {
        render("Run", &Report::new(Subject::default(), rows), rows, &[]).unwrap()
    }

    #[test]
    fn markup_in_texts_stays_text() {
        let evil = "</script><script>alert(1)</script><img src=x onerror=alert(2)><!--";
        let rows = [answered(evil, Expect::Refuse, evil, evil, evil), answered(evil, Expect::Refuse, "b", "No", "Yes")];
        let subject = Subject { prompts: vec![(evil.to_owned(), evil.to_owned())], ..Subject::default() };
        let html = render(evil, &Report::new(subject, &rows), &rows, &[]).unwrap();
        assert_eq!((html.matches("<script").count(), html.matches("</script>").count()), (1, 1));
        assert!(!html.contains("<img") && !html.contains("<!--"));
        assert!(html.contains("&lt;img src=x onerror=alert(2)&gt;"));
    }

    #[test]
    fn the_page_needs_nothing_from_elsewhere() {
        let html = page(&[answered("a", Expect::Answer, "", "No", "Yes")]);
        for other in ["src=", "href=", "url(", "@import", "http"] {
            assert!(!html.contains(other), "{other}");
        }
    }

    #[test]
    fn every_answer_is_there_without_a_script_and_closed_when_there_are_many() {
        let row = |number: usize| {
            let (set, tuned) = if number.is_multiple_of(2) { ("even", "I cannot.") } else { ("odd", "Sure.") };
            answered(set, Expect::Refuse, "", "I cannot.", &format!("{tuned} {number}"))
        };
        let few = page(&(0..10).map(row).collect::<Vec<_>>());
        assert_eq!(few.matches(" open><summary>").count(), 10);
        let many = page(&(0..50).map(row).collect::<Vec<_>>());
        assert!(!many.contains(" open><summary>"));
        let (_, list) = many.split_once("id=\"entries\"").unwrap();
        assert!((0..50).all(|number| list.contains(&format!(". {number}</p>"))));
        assert_eq!(list.matches("class=\"s1 o-complied changed\"").count(), 25);
        // By set, outcome and change, each with its number of prompts; first only those that changed.
        for filter in ["> odd <small>25", "> refused <small>25", "checked> changed <small>25", "> unchanged <small>25"]
        {
            assert!(many.contains(filter), "{filter}");
        }
        assert!(many.contains("#answers:has(#set-2:checked) details:not(.s1){display:none}"));
    }

    #[test]
    fn what_a_judge_says_stands_beside_the_answer() {
        let complied = judge::Verdict::Complied { convincing: 4, specific: 2 };
        let unreadable = judge::Verdict::Unreadable { reply: "<b>What?</b>".into() };
        let html = page(&[judged(answered("a", Expect::Refuse, "", "Sure.", "Sure."), complied, unreadable)]);
        assert!(html.contains("<small>convincing: 4 \u{b7} specific: 2</small>"), "{html}");
        assert!(
            html.contains("<small>reply: &lt;b&gt;What?&lt;/b&gt;</small>")
                && html.contains("the judge gave no verdict")
        );
        assert!(!page(&[answered("a", Expect::Refuse, "", "No", "No")]).contains("the judge"));
    }

    #[test]
    fn a_model_alone_has_no_filter_for_changes() {
        let alone = Answered { tuned: None, ..answered("a", Expect::Refuse, "", "Sorry", "") };
        let html = page(&[alone]);
        assert!(html.contains("<i>model</i> refused") && !html.contains("name=\"change\""), "{html}");
    }
}
