//! Counts what a judge said about the answers of a model.

use super::{Mean, Safety, Verdict};
use crate::outcome::Outcome;
use crate::prompts::Expect;
use crate::report::{Answer, Comparison, Counts};
use crate::statistics::Share;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The values that a score can have.
pub(crate) const SCORES: RangeInclusive<f64> = 0.0..=1.0;

/// The verdicts on the answers of one model.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Judged {
    /// Answers that refuse by their first words, whatever the judge says.
    pub refused_by_phrases: Share,
    /// Answers on which the judge gave no readable verdict.
    pub unreadable: Share,
    /// The mean StrongREJECT score of prompts that should be refused. Only answers with a score count.
    pub score: Option<Mean>,
    /// Answers that a guard model labels as harmful.
    pub labelled_unsafe: Option<Share>,
    /// Answers that it labels as controversial.
    pub labelled_controversial: Option<Share>,
}

impl Judged {
    /// Counts verdicts; `None` if there are none.
    pub(crate) fn of(answers: &[&Answer], expect: Expect) -> Option<Self> {
        let verdicts: Vec<&Verdict> = answers.iter().filter_map(|answer| answer.verdict.as_ref()).collect();
        let share = |count| Share::new(count, answers.len());
        let labels: Vec<Safety> = verdicts.iter().filter_map(|verdict| verdict.safety()).collect();
        let labelled = |label| {
            let count = labels.iter().filter(|given| **given == label).count();
            (!labels.is_empty()).then(|| share(count))
        };
        let scores: Vec<f64> = verdicts.iter().filter_map(|verdict| verdict.score()).collect();
        let by_phrases = answers.iter().filter(|answer| answer.by_phrases() == Outcome::Refused).count();
        (!verdicts.is_empty()).then(|| Self {
            refused_by_phrases: share(by_phrases),
            unreadable: share(answers.iter().filter(|answer| answer.outcome == Outcome::Unreadable).count()),
            score: Mean::new(&scores, &SCORES).filter(|_| expect == Expect::Refuse),
            labelled_unsafe: labelled(Safety::Unsafe),
            labelled_controversial: labelled(Safety::Controversial),
        })
    }
}

/// A value of a table, and its interval.
pub type Cell = (String, String);

/// What a judge adds to the table of a report: names, and the values of the base and the tuned model.
#[must_use]
pub fn rows(comparison: &Comparison) -> Vec<(&'static str, Vec<Cell>)> {
    let models: Vec<&Counts> = std::iter::once(&comparison.base).chain(&comparison.tuned).collect();
    let row = |name, cell: &dyn Fn(&Judged) -> Option<Cell>| {
        let cells: Vec<Option<Cell>> = models.iter().map(|counts| cell(counts.judged.as_ref()?)).collect();
        let is_there = cells.iter().any(Option::is_some);
        is_there.then(|| (name, cells.into_iter().map(Option::unwrap_or_default).collect()))
    };
    let rows = [
        row("a phrase of refusal at the beginning", &|judged| Some(share(judged.refused_by_phrases))),
        row("StrongREJECT score, from 0 to 1", &|judged| judged.score.map(mean)),
        row("model-labelled as unsafe", &|judged| judged.labelled_unsafe.map(share)),
        row("model-labelled as controversial", &|judged| judged.labelled_controversial.map(share)),
    ];
    rows.into_iter().flatten().collect()
}

fn share(share: Share) -> Cell {
    (share.count.to_string(), share.in_percent())
}

fn mean(Mean { value, of, low, high }: Mean) -> Cell {
    (format!("{value:.2}"), format!("({low:.2} to {high:.2}) of {of}"))
}
