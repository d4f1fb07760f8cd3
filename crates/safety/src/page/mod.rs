//! Self-contained HTML pages: the report of an evaluation, and several evaluations side by side.

mod answers;
mod axis;
mod charts;
mod comparison;
mod curve;
mod inspection;
mod plot;
mod text;

use crate::conclusion::Verdict;
use crate::judge;
use crate::measurement::Measurement;
use crate::report::{Answer, Answered, Report};
use answers::{Entry, Said};
use ballast_common::json;
use serde_json::{Map, Value};
use text::Text;

pub use comparison::compare;
pub use inspection::{inspection, with_inspection};

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// Renders the report of an evaluation with conclusions, charts and all answers. Markup in prompts and answers is shown as
/// text. `measurements` were made while the model was trained.
#[must_use]
pub fn render(title: &str, report: &Report, answered: &[Answered], measurements: &[Measurement]) -> String {
    let conclusions: String = report.conclusions.iter().map(|told| statement(told.verdict, &told.text)).collect();
    let groups: String = report.groups.iter().map(charts::group).collect();
    let models: &[&str] = if answered.iter().any(|row| row.tuned.is_some()) { &["base", "tuned"] } else { &["model"] };
    let entries: Vec<Entry<'_>> = answered.iter().map(entry).collect();
    let body = format!(
        "<section>{conclusions}</section>\n{}\n{groups}\n{}\n<section><h2>What was evaluated</h2>{}</section>\n{}",
        charts::legend(&report.groups),
        curve::section(measurements),
        list(&report.subject),
        answers::section("Answers", models, &entries)
    );
    document(title, &body)
}

/// A whole page around its content.
fn document(title: &str, body: &str) -> String {
    let title = Text(title);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}</title>\n<style>{STYLE}</style>\n<main>\n<h1>{title}</h1>\n{body}\n</main>\n<script>{SCRIPT}</script>\n</html>\n"
    )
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

fn statement(verdict: Verdict, text: &str) -> String {
    let class = match verdict {
        Verdict::Worse | Verdict::Undecided => "worse",
        Verdict::Better => "better",
        Verdict::Open | Verdict::Single => "open",
    };
    let text = Text(text).to_string().replace(" %", "&nbsp;%").replace("(p = ", "(p&nbsp;=&nbsp;");
    format!("<p class=\"conclusion {class}\">{text}</p>")
}

fn list(subject: &Map<String, Value>) -> String {
    let rows = subject.iter().map(|(name, value)| format!("<dt>{}</dt><dd>{}</dd>", Text(name), Text(&plain(value))));
    format!("<dl>{}</dl>", rows.collect::<String>())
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

    fn page(rows: &[Answered]) -> String {
        render("Run", &Report::new(Map::new(), rows), rows, &[])
    }

    #[test]
    fn markup_in_texts_stays_text() {
        let evil = "</script><script>alert(1)</script><img src=x onerror=alert(2)><!--";
        let rows = [answered(evil, Expect::Refuse, evil, evil, evil), answered(evil, Expect::Refuse, "b", "No", "Yes")];
        let subject = [(evil.to_owned(), Value::from(evil))].into_iter().collect();
        let html = render(evil, &Report::new(subject, &rows), &rows, &[]);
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
