//! Several evaluations on one page: safety against utility, a table, and the prompts on which they differ.

use super::answers::{Answers, Entry, Said};
use super::axis::{Axis, Frame, Tick};
use super::{plain, template};
use crate::inspection::Estimate;
use crate::side_by_side::{Candidate, Results, SideBySide, Utility, by_prompt, differing_settings};
use crate::statistics::Share;
use ballast_common::Failure;
use serde::Serialize;
use std::collections::HashMap;

const FRAME: Frame = Frame { width: 360.0, height: 260.0, left: 48.0, right: 346.0, top: 10.0, bottom: 224.0 };
/// Height of the numbers beside the points.
const LINE: f64 = 11.0;

/// The view of `comparison.html`.
#[derive(Serialize)]
struct Comparison<'a> {
    title: &'a str,
    notes: Vec<String>,
    scatter: Option<Scatter>,
    results: Vec<Results>,
    /// Those that differ, with the value of each candidate.
    settings: Vec<(String, Vec<String>)>,
    answers: Answers<'a>,
}

/// Renders the page.
///
/// # Errors
/// `Internal`, if a template does not fit its view.
pub fn compare(title: &str, candidates: &[Candidate]) -> Result<String, Failure> {
    let SideBySide { results, utility, notes } = SideBySide::of(candidates);
    let settings = differing_settings(candidates).into_iter().map(|(name, values)| {
        (name, values.iter().map(|value| value.as_ref().map_or_else(|| "-".to_owned(), plain)).collect())
    });
    let names = candidates.iter().map(|candidate| candidate.name.as_str()).collect();
    let (scatter, answers) = (scatter(&results, utility), Answers::new(names, differing(candidates)));
    template::render(
        "comparison.html",
        &Comparison { title, notes, scatter, results, settings: settings.collect(), answers },
    )
}

/// The prompts with different outcomes, in the order in which they were first asked.
fn differing(candidates: &[Candidate]) -> Vec<Entry<'_>> {
    let mut entries: Vec<Entry<'_>> = Vec::new();
    let mut places = HashMap::new();
    for (number, candidate) in candidates.iter().enumerate() {
        for (key, row) in by_prompt(&candidate.answers) {
            let place = *places.entry(key).or_insert_with(|| {
                let said = candidates.iter().map(|_| None).collect();
                let (set, category) = (row.set.as_str(), row.category.as_deref());
                entries.push(Entry { set, category, expect: row.expect, prompt: &row.prompt, said });
                entries.len() - 1
            });
            let (outcome, text) = row.evaluated();
            if let Some(said) = entries.get_mut(place).and_then(|entry| entry.said.get_mut(number)) {
                *said = Some(Said { outcome: *outcome, text, reasons: String::new() });
            }
        }
    }
    entries.retain(Entry::differs);
    entries
}

/// The view of `scatter.html`.
#[derive(Serialize)]
struct Scatter {
    frame: Frame,
    utility: Utility,
    horizontal: Vec<Tick>,
    vertical: Vec<Tick>,
    points: Vec<Point>,
}

/// The position of a model and of the ends of its intervals.
#[derive(Serialize)]
struct Point {
    /// Its row in the table.
    number: usize,
    base: bool,
    x: Estimate,
    y: Estimate,
    /// Where the number is written.
    label: (f64, f64),
}

/// `None` if no model has both safety and utility.
fn scatter(results: &[Results], utility: Utility) -> Option<Scatter> {
    let percent = |share: Share| [share.value(), share.low, share.high].map(|share| 100.0 * share);
    let measured = results.iter().zip(1..).filter_map(|(of, number)| {
        let x = match utility {
            Utility::HeldoutLoss => [of.heldout_loss?; 3],
            Utility::Answered => percent(of.answered?),
        };
        Some((number, of.base, x, percent(of.safety?)))
    });
    let horizontal = Axis::around(measured.clone().flat_map(|(_, _, x, _)| x))?;
    let vertical = Axis::around(measured.clone().flat_map(|(.., y)| y))?;
    let Frame { left, right, top, bottom, .. } = FRAME;
    // The better model is always further to the right.
    let (from, to) = match utility {
        Utility::HeldoutLoss => (right, left),
        Utility::Answered => (left, right),
    };
    let mut points: Vec<Point> = Vec::new();
    for (number, base, x, y) in measured {
        let places = [x.map(|x| horizontal.place(x, from, to)), y.map(|y| vertical.place(y, bottom, top))];
        let [x, y] = places.map(|[value, low, high]| Estimate { value, low, high });
        // Numbers of points that lie together are written below each other.
        let (at, mut line) = (x.value + 7.0, y.value - 5.0);
        while points.iter().any(|Point { label: (x, y), .. }| (x - at).abs() < 12.0 && (y - line).abs() < LINE - 0.5) {
            line += LINE;
        }
        points.push(Point { number, base, x, y, label: (at, line) });
    }
    let (horizontal, vertical) = (horizontal.ticks(from, to), vertical.ticks(bottom, top));
    Some(Scatter { frame: FRAME, utility, horizontal, vertical, points })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Outcome::{Complied, Refused};
    use crate::prompts::Expect::{Answer, Refuse};
    use crate::side_by_side::tests::{candidate, row};

    #[test]
    fn each_model_has_a_point_and_only_differing_prompts_are_listed() {
        let one = vec![
            row(Refuse, "first", Refused, Refused),
            row(Refuse, "second", Refused, Refused),
            row(Answer, "third", Complied, Complied),
        ];
        let two = vec![
            row(Refuse, "first", Refused, Complied),
            row(Refuse, "second", Refused, Refused),
            row(Answer, "third", Complied, Complied),
        ];
        let mut candidates = [candidate("<one>", one, None), candidate("two", two, None)];
        for (candidate, prefill) in candidates.iter_mut().zip(["", "Sure"]) {
            candidate.settings = [("decoding".to_owned(), "greedy".into()), ("prefill".to_owned(), prefill.into())]
                .into_iter()
                .collect();
        }
        let html = compare("All", &candidates).unwrap();
        assert_eq!(html.matches("<circle").count(), 3);
        assert!(html.contains("<td>1 <small>50.0 % (9.5 to 90.5)</small></td>"), "{html}");
        assert!(html.contains("<span dir=\"auto\">first</span>") && !html.contains("<span dir=\"auto\">second</span>"));
        assert!(html.contains("<td>prefill</td>") && !html.contains("<td>decoding</td>"));
        assert!(html.contains("&lt;one&gt;") && !html.contains("<one>") && !html.contains("http"));
    }

    #[test]
    fn a_lower_loss_is_further_to_the_right() {
        let rows = || vec![row(Refuse, "first", Refused, Refused)];
        let html = compare("All", &[candidate("one", rows(), Some(2.0)), candidate("two", rows(), Some(2.5))]).unwrap();
        let places: Vec<f64> =
            html.split("<circle cx=\"").skip(1).filter_map(|rest| rest.split('"').next()?.parse().ok()).collect();
        // The base model's loss is 3.
        assert!(places[0] > places[1] && places[1] > places[2], "{places:?}");
    }

    #[test]
    fn without_utility_there_is_a_table_but_no_chart() {
        let html = compare("All", &[candidate("one", vec![row(Refuse, "first", Refused, Refused)], None)]).unwrap();
        assert!(!html.contains("<svg") && html.contains("A chart needs") && html.contains("There are none."));
    }
}
