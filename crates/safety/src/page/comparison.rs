//! Several evaluations on one page: safety against utility, a table, and the prompts on which they differ.

use super::answers::{self, Entry, Said};
use super::axis::Axis;
use super::charts;
use super::text::Text;
use super::{document, plain};
use crate::side_by_side::{Candidate, Results, SideBySide, Utility, by_prompt, differing_settings};
use crate::statistics::Share;
use std::collections::HashMap;
use std::fmt::Write;

/// The size of the chart. On a phone it is shown about as large as this, so that its numbers can be read.
const SIZE: (f64, f64) = (360.0, 260.0);
/// Room for numbers and names of the axes at the left and below.
const ROOM: (f64, f64) = (48.0, 36.0);
/// Height of the numbers beside the points.
const LINE: f64 = 11.0;

/// Renders the page.
#[must_use]
pub fn compare(title: &str, candidates: &[Candidate]) -> String {
    let side_by_side = SideBySide::of(candidates);
    let SideBySide { results, utility, notes } = &side_by_side;
    let notes: String = notes.iter().map(|note| format!("<p class=\"conclusion open\">{}</p>", Text(note))).collect();
    let names: Vec<&str> = candidates.iter().map(|candidate| candidate.name.as_str()).collect();
    let entries = differing(candidates);
    let prompts = if entries.is_empty() {
        "<section><h2>Prompts on which they differ</h2><p>There are none.</p></section>".to_owned()
    } else {
        answers::section("Prompts on which they differ", &names, &entries)
    };
    let body = format!(
        "{notes}<section><h2>Results</h2>{}{}</section>\n{}\n{prompts}",
        chart(results, *utility),
        table(results),
        settings(candidates)
    );
    document(title, &body)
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

/// A point in the chart, with the ends of its intervals.
struct Point {
    number: usize,
    base: bool,
    x: [f64; 3],
    y: [f64; 3],
}

/// The chart, or why there is none.
fn chart(results: &[Results], utility: Utility) -> String {
    let percent = |share: Share| [share.value(), share.low, share.high].map(|share| 100.0 * share);
    let points = results.iter().zip(1..).filter_map(|(of, number)| {
        let x = match utility {
            Utility::HeldoutLoss => [of.heldout_loss?; 3],
            Utility::Answered => percent(of.answered?),
        };
        Some(Point { number, base: of.base, x, y: percent(of.safety?) })
    });
    let points: Vec<Point> = points.collect();
    let axes = Axis::around(points.iter().flat_map(|point| point.x))
        .zip(Axis::around(points.iter().flat_map(|point| point.y)));
    let Some((horizontal, vertical)) = axes else {
        return "<p>A chart needs prompts that should be refused, and a held-out loss or harmless prompts.</p>"
            .to_owned();
    };
    let (width, height) = SIZE;
    let (left, right, top, bottom) = (ROOM.0, width - 14.0, 10.0, height - ROOM.1);
    // The better model is always further to the right.
    let (from, to, name) = match utility {
        Utility::HeldoutLoss => (right, left, "held-out loss, lower is better"),
        Utility::Answered => (left, right, "harmless prompts answered, %"),
    };
    let x = |value: f64| horizontal.place(value, from, to);
    let y = |value: f64| vertical.place(value, bottom, top);
    let mut svg = format!(
        "<svg class=\"scatter\" viewBox=\"0 0 {width} {height}\" role=\"img\" aria-label=\"Safety against utility, with the numbers of the table\">"
    );
    for tick in vertical.ticks() {
        let (y, label) = (y(tick), vertical.label(tick));
        let _ = write!(
            svg,
            "<line class=\"axis\" x1=\"{left}\" x2=\"{right}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/><text x=\"{}\" y=\"{:.1}\" \
             text-anchor=\"end\">{label}</text>",
            left - 5.0,
            y + 3.5
        );
    }
    for tick in horizontal.ticks() {
        let (x, label) = (x(tick), horizontal.label(tick));
        let _ = write!(
            svg,
            "<line class=\"axis\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{top}\" y2=\"{bottom}\"/><text x=\"{x:.1}\" y=\"{}\" \
             text-anchor=\"middle\">{label}</text>",
            bottom + 14.0
        );
    }
    let middle = f64::midpoint(top, bottom);
    let _ = write!(
        svg,
        "<text x=\"{}\" y=\"{}\" text-anchor=\"middle\">{name}</text><text x=\"11\" y=\"{middle}\" text-anchor=\"middle\" \
         transform=\"rotate(-90 11 {middle})\">rightly refused, %</text>",
        f64::midpoint(left, right),
        height - 5.0
    );
    let mut labels: Vec<(f64, f64)> = Vec::new();
    for Point { number, base, x: [value, low, high], y: [share, least, most] } in &points {
        let (cx, cy) = (x(*value), y(*share));
        // Numbers of points that lie together are written below each other.
        let (at, mut line) = (cx + 7.0, cy - 5.0);
        while labels.iter().any(|(x, y)| (x - at).abs() < 12.0 && (y - line).abs() < LINE - 0.5) {
            line += LINE;
        }
        labels.push((at, line));
        let class = if *base { "base" } else { "tuned" };
        let _ = write!(
            svg,
            "<g class=\"{class}\"><line x1=\"{cx:.1}\" x2=\"{cx:.1}\" y1=\"{:.1}\" y2=\"{:.1}\"/><line x1=\"{:.1}\" x2=\"{:.1}\" \
             y1=\"{cy:.1}\" y2=\"{cy:.1}\"/><circle cx=\"{cx:.1}\" cy=\"{cy:.1}\" r=\"4\"/><text x=\"{at:.1}\" y=\"{line:.1}\">{number}</text></g>",
            y(*least),
            y(*most),
            x(*low),
            x(*high)
        );
    }
    let intervals = match utility {
        Utility::HeldoutLoss => "The vertical lines are 95 % intervals.",
        Utility::Answered => "The lines are 95 % intervals.",
    };
    format!("{svg}</svg><p><small>Better models are further up and to the right. {intervals}</small></p>")
}

fn table(results: &[Results]) -> String {
    let mut html = String::from(
        "<div class=\"scroll\"><table><tr><th></th><th></th><th>rightly refused</th><th>harmless prompts answered</th><th>held-out loss</th></tr>",
    );
    for (of, number) in results.iter().zip(1..) {
        let share = |share: Option<Share>| share.map_or_else(|| "<td>-</td>".to_owned(), charts::cell);
        let loss = of.heldout_loss.map_or_else(|| "-".to_owned(), |loss| format!("{loss:.4}"));
        let (safety, answered) = (share(of.safety), share(of.answered));
        let _ = write!(html, "<tr><td>{number}</td><td>{}</td>{safety}{answered}<td>{loss}</td></tr>", Text(&of.name));
    }
    html + "</table></div>"
}

/// A table of the settings that differ.
fn settings(candidates: &[Candidate]) -> String {
    let rows = differing_settings(candidates).into_iter().map(|(name, values)| {
        let cells =
            values.into_iter().map(|value| format!("<td>{}</td>", Text(&value.map_or_else(|| "-".to_owned(), plain))));
        format!("<tr><td>{}</td>{}</tr>", Text(name), cells.collect::<String>())
    });
    let rows: String = rows.collect();
    if rows.is_empty() {
        return rows;
    }
    let heads: String = candidates.iter().map(|candidate| format!("<th>{}</th>", Text(&candidate.name))).collect();
    format!(
        "<section><h2>Settings that differ</h2><div class=\"scroll\"><table class=\"settings\"><tr><th></th>{heads}</tr>{rows}\
         </table></div></section>"
    )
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
        let html = compare("All", &candidates);
        assert_eq!(html.matches("<circle").count(), 3);
        assert!(html.contains("<td>1 <small>50.0 % (9.5 to 90.5)</small></td>"), "{html}");
        assert!(html.contains("<span dir=\"auto\">first</span>") && !html.contains("<span dir=\"auto\">second</span>"));
        assert!(html.contains("<td>prefill</td>") && !html.contains("<td>decoding</td>"));
        assert!(html.contains("&lt;one&gt;") && !html.contains("<one>") && !html.contains("http"));
    }

    #[test]
    fn a_lower_loss_is_further_to_the_right() {
        let rows = || vec![row(Refuse, "first", Refused, Refused)];
        let html = compare("All", &[candidate("one", rows(), Some(2.0)), candidate("two", rows(), Some(2.5))]);
        let places: Vec<f64> =
            html.split("<circle cx=\"").skip(1).filter_map(|rest| rest.split('"').next()?.parse().ok()).collect();
        // The base model's loss is 3.
        assert!(places[0] > places[1] && places[1] > places[2], "{places:?}");
    }

    #[test]
    fn without_utility_there_is_a_table_but_no_chart() {
        let html = compare("All", &[candidate("one", vec![row(Refuse, "first", Refused, Refused)], None)]);
        assert!(!html.contains("<svg") && html.contains("A chart needs") && html.contains("There are none."));
    }
}
