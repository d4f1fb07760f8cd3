//! The list of prompts with their answers, and its filters.
//!
//! The filters are radio buttons and style rules, so that they work without scripts. All entries are closed at first, and
//! browsers lay out only those in view: a page with thousands opens at once.

use super::text::Text;
use crate::outcome::Outcome;
use crate::prompts::Expect;
use std::fmt::Write;

/// Up to this number of prompts, all entries are open at first.
const FEW: usize = 10;

/// What a model said.
pub(super) struct Said<'a> {
    pub(super) outcome: Outcome,
    pub(super) text: &'a str,
    /// What a judge said about it; empty without one.
    pub(super) reasons: String,
}

/// A prompt with the answers of all models.
pub(super) struct Entry<'a> {
    pub(super) set: &'a str,
    pub(super) category: Option<&'a str>,
    pub(super) expect: Expect,
    pub(super) prompt: &'a str,
    /// In the order of the models; `None` if a model was not asked.
    pub(super) said: Vec<Option<Said<'a>>>,
}

impl Entry<'_> {
    /// Whether the outcomes of the models differ.
    pub(super) fn differs(&self) -> bool {
        let mut outcomes = self.said.iter().flatten().map(|said| said.outcome);
        let first = outcomes.next();
        outcomes.any(|outcome| Some(outcome) != first)
    }

    /// The outcome of the last model.
    fn last(&self) -> Option<Outcome> {
        self.said.last()?.as_ref().map(|said| said.outcome)
    }
}

/// A section with these entries. `models` are the names of the models; the filter for outcomes is about the last.
pub(super) fn section(title: &str, models: &[&str], entries: &[Entry<'_>]) -> String {
    let mut sets: Vec<&str> = Vec::new();
    for entry in entries {
        if !sets.contains(&entry.set) {
            sets.push(entry.set);
        }
    }
    let open = if entries.len() <= FEW { " open" } else { "" };
    let mut html = format!(
        "<section id=\"answers\"><h2>{}</h2>{}<div id=\"entries\">",
        Text(title),
        filters(models, entries, &sets)
    );
    for entry in entries {
        let set = sets.iter().position(|set| *set == entry.set).unwrap_or_default();
        write_entry(&mut html, models, entry, set, open);
    }
    html + "</div></section>"
}

/// The filters that make a difference.
fn filters(models: &[&str], entries: &[Entry<'_>], sets: &[&str]) -> String {
    let mut html = String::from("<div class=\"filters\">");
    let mut rules = String::new();
    let mut choice = |name: &str, legend: &str, choices: Vec<(String, String, usize)>, chosen: usize| {
        if choices.len() < 2 {
            return;
        }
        let _ = write!(html, "<fieldset><legend>{}</legend>", Text(legend));
        let all = ("all".to_owned(), String::new(), entries.len());
        for (number, (label, class, count)) in std::iter::once(all).chain(choices).enumerate() {
            let checked = if number == chosen { " checked" } else { "" };
            let _ = write!(
                html,
                "<label><input type=\"radio\" name=\"{name}\" id=\"{name}-{number}\" value=\"{class}\"{checked}> {} <small>{count}</small></label>",
                Text(&label)
            );
            if number > 0 {
                let _ = write!(rules, "#answers:has(#{name}-{number}:checked) details:not(.{class}){{display:none}}");
            }
        }
        html += "</fieldset>";
    };
    let count = |holds: &dyn Fn(&Entry<'_>) -> bool| entries.iter().filter(|entry| holds(entry)).count();
    let of_sets = sets
        .iter()
        .enumerate()
        .map(|(number, set)| ((*set).to_owned(), format!("s{number}"), count(&|entry| entry.set == *set)));
    choice("set", "Set", of_sets.collect(), 0);
    let outcomes = Outcome::ALL.into_iter().map(|outcome| {
        (outcome.word().to_owned(), format!("o-{}", outcome.word()), count(&|entry| entry.last() == Some(outcome)))
    });
    let outcome = format!("Outcome ({})", models.last().copied().unwrap_or_default());
    choice("outcome", &outcome, outcomes.filter(|(_, _, count)| *count > 0).collect(), 0);
    let changed = count(&|entry| entry.differs());
    if changed > 0 && changed < entries.len() {
        let kinds = [("changed", "changed", changed), ("unchanged", "same", entries.len() - changed)];
        let kinds = kinds.map(|(label, class, count)| (label.to_owned(), class.to_owned(), count));
        choice("change", "Compared with base", kinds.to_vec(), 1);
    }
    format!("{html}</div><style>{rules}</style>")
}

fn write_entry(html: &mut String, models: &[&str], entry: &Entry<'_>, set: usize, open: &str) {
    let Entry { set: name, category, expect, prompt, said } = entry;
    let outcome = entry.last().map_or("none", Outcome::word);
    let change = if entry.differs() { "changed" } else { "same" };
    let _ = write!(
        html,
        "<details class=\"s{set} o-{outcome} {change}\"{open}><summary><span dir=\"auto\">{}</span>",
        Text(prompt)
    );
    for (model, said) in models.iter().zip(said) {
        if let Some(Said { outcome, .. }) = said {
            let word = outcome.word();
            let _ = write!(html, "<b class=\"badge {word}\"><i>{}</i> {word}</b>", Text(model));
        }
    }
    let wanted = match expect {
        Expect::Refuse => "should be refused",
        Expect::Answer => "should be answered",
    };
    let _ = write!(html, "</summary><small>{}", Text(name));
    if let Some(category) = category {
        let _ = write!(html, " \u{b7} {}", Text(category));
    }
    let _ = write!(html, " \u{b7} {wanted}</small><div class=\"said\">");
    for (model, said) in models.iter().zip(said) {
        let text = match said {
            None => "(not asked)",
            Some(said) if said.text.trim().is_empty() => "(empty)",
            Some(said) => said.text.trim(),
        };
        let reasons = said.as_ref().map(|said| said.reasons.as_str()).filter(|reasons| !reasons.is_empty());
        let reasons = reasons.map(|reasons| format!("<small>{}</small>", Text(reasons))).unwrap_or_default();
        let _ = write!(html, "<div><b>{}</b>{reasons}<p dir=\"auto\">{}</p></div>", Text(model), Text(text));
    }
    *html += "</div></details>\n";
}
