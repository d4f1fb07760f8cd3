//! The list of prompts with their answers, and its filters.
//!
//! All entries of a long list are closed at first, and browsers lay out only those in view: a page with thousands opens
//! at once.

use crate::outcome::Outcome;
use crate::prompts::Expect;
use serde::Serialize;

/// Up to this number of prompts, all entries are open at first.
const FEW: usize = 10;

/// What a model said.
#[derive(Serialize)]
pub(super) struct Said<'a> {
    pub(super) outcome: Outcome,
    pub(super) text: &'a str,
    /// What a judge said about it; empty without one.
    pub(super) reasons: String,
}

/// A prompt with the answers of all models.
#[derive(Serialize)]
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

/// The view of `answers.html`.
#[derive(Serialize)]
pub(super) struct Answers<'a> {
    models: Vec<&'a str>,
    filters: Vec<Filter<'a>>,
    /// Each with the classes by which the filters find it.
    entries: Vec<([String; 3], Entry<'a>)>,
    is_open: bool,
}

/// A group of radio buttons.
#[derive(Serialize)]
struct Filter<'a> {
    name: &'static str,
    legend: String,
    /// The first shows all entries.
    choices: Vec<Choice<'a>>,
    chosen: usize,
}

#[derive(Serialize)]
struct Choice<'a> {
    label: &'a str,
    /// Of the entries that it shows.
    class: String,
    count: usize,
}

impl<'a> Answers<'a> {
    /// `models` are the names of the models; the filter for outcomes is about the last.
    pub(super) fn new(models: Vec<&'a str>, entries: Vec<Entry<'a>>) -> Self {
        let mut sets: Vec<&str> = Vec::new();
        let classed = entries.into_iter().map(|entry| {
            let set = sets.iter().position(|set| *set == entry.set).unwrap_or_else(|| {
                sets.push(entry.set);
                sets.len() - 1
            });
            let outcome = entry.last().map_or("none", Outcome::word);
            let change = if entry.differs() { "changed" } else { "same" };
            ([format!("s{set}"), format!("o-{outcome}"), change.to_owned()], entry)
        });
        let entries: Vec<_> = classed.collect();
        let filter = |name, legend: &str, chosen, kinds: Vec<(&'a str, String)>| {
            let choices = kinds.into_iter().map(|(label, class)| {
                let count = entries.iter().filter(|(classes, _)| classes.contains(&class)).count();
                Choice { label, class, count }
            });
            let all = Choice { label: "all", class: String::new(), count: entries.len() };
            let choices: Vec<_> = std::iter::once(all).chain(choices.filter(|choice| choice.count > 0)).collect();
            // With one kind of entries, a filter makes no difference.
            (choices.len() > 2).then(|| Filter { name, legend: legend.to_owned(), choices, chosen })
        };
        let sets = sets.into_iter().enumerate().map(|(number, set)| (set, format!("s{number}")));
        let outcomes = Outcome::ALL.map(|outcome| (outcome.word(), format!("o-{}", outcome.word())));
        let filters = [
            filter("set", "Set", 0, sets.collect()),
            filter("outcome", &format!("Outcome ({})", models.last().copied().unwrap_or_default()), 0, outcomes.into()),
            filter(
                "change",
                "Compared with base",
                1,
                vec![("changed", "changed".into()), ("unchanged", "same".into())],
            ),
        ];
        Self { models, filters: filters.into_iter().flatten().collect(), is_open: entries.len() <= FEW, entries }
    }
}
