//! Charts of shares.

use crate::judge;
use crate::outcome::Outcome;
use crate::prompts::Expect;
use crate::report::{Comparison, Counts, Group, right};
use crate::statistics::Share;
use ballast_common::counted;
use serde::Serialize;

/// Parts of a bar that are narrower than this share have no number: it must fit on a phone too.
const NARROW: f64 = 0.12;

/// The view of `group.html`. Its rows have a value for each model.
#[derive(Serialize)]
pub(super) struct Chart<'a> {
    set: &'a str,
    expect: Expect,
    prompts: String,
    bars: Vec<Bar>,
    outcomes: Vec<(Outcome, Vec<Share>)>,
    judged: Vec<(&'static str, Vec<judge::Cell>)>,
    refused_anywhere: Vec<Share>,
    categories: Vec<Category<'a>>,
}

#[derive(Serialize)]
struct Bar {
    model: &'static str,
    parts: Vec<Part>,
}

#[derive(Serialize)]
struct Part {
    outcome: Outcome,
    count: usize,
    percent: f64,
    has_room: bool,
}

#[derive(Serialize)]
struct Category<'a> {
    name: &'a str,
    prompts: usize,
    intervals: Vec<Interval>,
}

/// A model's share of right outcomes and the ends of its interval, placed on an axis from 0 to 100 %.
#[derive(Serialize)]
struct Interval {
    model: &'static str,
    share: Share,
    x: f64,
    low: f64,
    high: f64,
}

impl<'a> Chart<'a> {
    pub(super) fn of(Group { set, expect, all, categories }: &'a Group) -> Self {
        let outcomes = Outcome::ALL.into_iter().filter(|outcome| *outcome != Outcome::Unreadable || has(all, *outcome));
        let shares = |outcome| (outcome, models(all).map(|(_, counts)| counts.share(outcome)).collect());
        let categories = categories.iter().map(|(name, comparison)| {
            let intervals = models(comparison).map(|(model, counts)| interval(model, counts.share(right(*expect))));
            Category { name, prompts: comparison.prompts, intervals: intervals.collect() }
        });
        Self {
            set,
            expect: *expect,
            prompts: counted(all.prompts, "prompt"),
            bars: models(all).map(|(model, counts)| bar(model, counts)).collect(),
            outcomes: outcomes.map(shares).collect(),
            judged: judge::rows(all),
            refused_anywhere: models(all).map(|(_, counts)| counts.refused_anywhere).collect(),
            categories: categories.collect(),
        }
    }
}

/// Whether any answer has this outcome.
pub(super) fn has(comparison: &Comparison, outcome: Outcome) -> bool {
    models(comparison).any(|(_, counts)| counts.share(outcome).count > 0)
}

fn models(comparison: &Comparison) -> impl Iterator<Item = (&'static str, &Counts)> {
    let tuned = comparison.tuned.as_ref().map(|counts| ("tuned", counts));
    std::iter::once(("base", &comparison.base)).chain(tuned)
}

fn bar(model: &'static str, counts: &Counts) -> Bar {
    let parts = Outcome::ALL.into_iter().map(|outcome| {
        let share = counts.share(outcome);
        Part { outcome, count: share.count, percent: 100.0 * share.value(), has_room: share.value() >= NARROW }
    });
    Bar { model, parts: parts.filter(|part| part.count > 0).collect() }
}

fn interval(model: &'static str, share: Share) -> Interval {
    let [x, low, high] = [share.value(), share.low, share.high].map(|share| 4.0 + 192.0 * share);
    Interval { model, share, x, low, high }
}
