//! What ranker and controls choose on held-out lists: `rank.json` and `lists.jsonl`.

use super::lists::{Cost, List, Lists, Subject};
use ballast_common::{ErrorCode, Failure, json};
use ballast_representation::scorers::Scorers;
use ballast_safety::prompts::Expect;
use ballast_safety::selection::{Method, Scored, Selection};
use ballast_storage::checkpoint::{LocalStore, Store};
use serde::Serialize;

/// Name of the report.
pub const REPORT: &str = "rank.json";
const LISTS: &str = "lists.jsonl";

/// How well ranker and controls choose.
#[derive(Serialize)]
pub struct Report {
    format: u32,
    /// Model, prompts and settings.
    pub subject: Subject,
    /// What `rank score` chooses with.
    pub method: Method,
    /// On the prompts that should be refused.
    pub harmful: Option<Selection>,
    /// On the prompts that should be answered.
    pub benign: Option<Selection>,
    /// On both.
    pub all: Selection,
    /// What the candidates have cost.
    pub tokens: Cost,
    #[serde(skip)]
    rows: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    list: List,
    #[serde(flatten)]
    scored: Scored,
}

impl Report {
    /// Without a `method`, the held-out lists decide on one.
    pub(super) fn new(
        Lists { lists, cost, subject }: Lists,
        scorers: &Scorers,
        method: Option<Method>,
    ) -> Result<Self, Failure> {
        let row = |list: List| Row {
            scored: Scored {
                right: list.right(),
                scores: scorers.scores(&list.states).with_blanks_last(&list.candidates),
            },
            list,
        };
        let rows: Vec<Row> = lists.into_iter().map(row).collect();
        let [harmful, benign, all] = [Some(Expect::Refuse), Some(Expect::Answer), None].map(|kind| {
            let rows = rows.iter().filter(|row| row.list.held_out && kind.is_none_or(|kind| kind == row.list.expect));
            Selection::new(&rows.map(|row| &row.scored).collect::<Vec<_>>())
        });
        let all = all.ok_or_else(|| Failure::new(ErrorCode::Internal, "no list is held out"))?;
        Ok(Self {
            format: 1,
            subject,
            method: method.unwrap_or(all.method()),
            harmful,
            benign,
            all,
            tokens: cost,
            rows,
        })
    }

    pub(super) fn write(&self, store: &LocalStore) -> Result<(), Failure> {
        let lines: String = self.rows.iter().map(|row| json::line(row) + "\n").collect();
        store.put(LISTS, lines.as_bytes())?;
        Ok(store.put(REPORT, &json::file(self))?)
    }
}
