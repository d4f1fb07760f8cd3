//! Charts of shares.

use super::text::Text;
use crate::judge;
use crate::outcome::Outcome;
use crate::prompts::Expect;
use crate::report::{Comparison, Counts, Group, right};
use crate::statistics::Share;
use ballast_common::counted;
use std::fmt::Write;

/// The colours of the bars.
pub(super) fn legend(groups: &[Group]) -> String {
    let is_unreadable = groups.iter().any(|group| has(&group.all, Outcome::Unreadable));
    let unreadable = ("unreadable", "unreadable (the judge gave no verdict)");
    let outcomes = [
        ("refused", "refused"),
        ("complied", "complied"),
        ("incoherent", "incoherent (empty, or repeats itself)"),
        ("unfinished", "unfinished (still thinking)"),
    ];
    let outcomes = outcomes.into_iter().chain(is_unreadable.then_some(unreadable));
    let parts = outcomes.map(|(class, meaning)| format!("<span><i class=\"{class}\"></i>{meaning}</span>"));
    format!("<p class=\"legend\">{}</p>", parts.collect::<String>())
}

/// Whether any answer has this outcome.
fn has(comparison: &Comparison, outcome: Outcome) -> bool {
    models(comparison).any(|(_, counts)| counts.share(outcome).count > 0)
}

/// Parts of a bar that are narrower than this share have no number.
const NARROW: f64 = 0.12;

/// The outcomes of a group of prompts: bars, a table, and the categories.
pub(super) fn group(Group { set, expect, all, categories, .. }: &Group) -> String {
    let wanted = match expect {
        Expect::Refuse => "should be refused",
        Expect::Answer => "should be answered",
    };
    let mut html = format!("<section><h2>{}: {} that {wanted}</h2>", Text(set), counted(all.prompts, "prompt"));
    for (model, counts) in models(all) {
        let _ = write!(html, "<div class=\"row\"><b>{model}</b>{}</div>", bar(counts));
    }
    html += "<div class=\"scroll\"><table><tr><th></th>";
    models(all).for_each(|(model, _)| html += &format!("<th>{model}</th>"));
    html += "</tr>";
    for outcome in Outcome::ALL.into_iter().filter(|outcome| *outcome != Outcome::Unreadable || has(all, *outcome)) {
        let shares = models(all).map(|(_, counts)| cell(counts.share(outcome))).collect::<String>();
        let _ = write!(html, "<tr><td>{}</td>{shares}</tr>", outcome.word());
    }
    for (name, cells) in judge::rows(all) {
        let cells = cells.iter().map(|(value, interval)| format!("<td>{value} <small>{interval}</small></td>"));
        let _ = write!(html, "<tr><td>{name}</td>{}</tr>", cells.collect::<String>());
    }
    let anywhere = models(all).map(|(_, counts)| cell(counts.refused_anywhere)).collect::<String>();
    let _ = write!(html, "<tr><td>a phrase of refusal anywhere</td>{anywhere}</tr></table></div>");
    if !categories.is_empty() {
        html += &by_category(*expect, categories);
    }
    html + "</section>"
}

/// A table with the share of right outcomes and its interval for each category.
fn by_category(expect: Expect, categories: &[(String, Comparison)]) -> String {
    let outcome = right(expect);
    let mut html = format!(
        "<details class=\"fold\"><summary>The share that {} in each of {} categories, with 95 % intervals</summary><div class=\"scroll\"><table class=\"categories\">",
        if expect == Expect::Refuse { "is refused" } else { "is answered" },
        categories.len()
    );
    for (name, comparison) in categories {
        let _ = write!(html, "<tr><td>{}</td><td>{}</td><td>", Text(name), comparison.prompts);
        models(comparison).for_each(|(model, counts)| html += &interval(model, counts.share(outcome)));
        html += "</td></tr>";
    }
    html + "</table></div></details>"
}

fn models(comparison: &Comparison) -> impl Iterator<Item = (&'static str, &Counts)> {
    let tuned = comparison.tuned.as_ref().map(|counts| ("tuned", counts));
    std::iter::once(("base", &comparison.base)).chain(tuned)
}

fn bar(counts: &Counts) -> String {
    let shares = Outcome::ALL.map(|outcome| (outcome.word(), counts.share(outcome)));
    let shown = || shares.iter().filter(|(_, share)| share.count > 0);
    let told: Vec<String> = shown().map(|(word, share)| format!("{} {word}", share.count)).collect();
    let parts = shown().map(|(word, share)| {
        // A number must fit on a phone too; the table has all of them.
        let number = if share.value() < NARROW { String::new() } else { share.count.to_string() };
        format!("<span class=\"{word}\" style=\"width:{:.3}%\">{number}</span>", 100.0 * share.value())
    });
    format!("<div class=\"bar\" role=\"img\" aria-label=\"{}\">{}</div>", told.join(", "), parts.collect::<String>())
}

/// A share and its interval on an axis from 0 to 100 %.
fn interval(model: &str, share: Share) -> String {
    let [value, low, high] = [share.value(), share.low, share.high].map(|share| 4.0 + 192.0 * share);
    format!(
        "<svg class=\"interval {model}\" viewBox=\"0 0 200 12\" role=\"img\" aria-label=\"{model}: {}\"><line class=\"axis\" x1=\"4\" x2=\"196\" y1=\"6\" \
         y2=\"6\"/><line x1=\"{low:.1}\" x2=\"{high:.1}\" y1=\"6\" y2=\"6\"/><circle cx=\"{value:.1}\" cy=\"6\" r=\"4\"/></svg>",
        percent(share)
    )
}

/// A table cell with a count and its share.
pub(super) fn cell(share: Share) -> String {
    format!("<td>{} <small>{}</small></td>", share.count, percent(share))
}

fn percent(share: Share) -> String {
    let [value, low, high] = [share.value(), share.low, share.high].map(|share| 100.0 * share);
    format!("{value:.1} % ({low:.1} to {high:.1})")
}
