//! What ranker and controls choose on held-out lists: `rank.json`, `lists.jsonl`, and the table on the screen.

use super::lists::{Cost, List, Lists};
use crate::args::LogFormat;
use crate::comparison::aligned;
use crate::screen::{self, Screen};
use anyhow::Context;
use ballast_common::{Failure, json};
use ballast_representation::scorers::Scorers;
use ballast_safety::prompts::Expect;
use ballast_safety::selection::{Method, Scored, Selection};
use ballast_safety::statistics::Share;
use ballast_storage::checkpoint::{LocalStore, Store};
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::{Map, Value};
use std::path::Path;

const REPORT: &str = "rank.json";
const LISTS: &str = "lists.jsonl";

#[derive(Serialize)]
pub(super) struct Report {
    format: u32,
    subject: Map<String, Value>,
    /// What `rank score` chooses with.
    pub(super) method: Method,
    harmful: Option<Selection>,
    benign: Option<Selection>,
    all: Selection,
    tokens: Cost,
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
    ) -> anyhow::Result<Self> {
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
        let all = all.context("held-out lists")?;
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

    pub(super) fn tell(&self, out: &Path, screen: &Screen) -> anyhow::Result<()> {
        let report = out.join(REPORT);
        if screen.format() == LogFormat::Json {
            screen.json(&serde_json::json!({"event": "ranked", "report": report, "method": self.method}));
            return Ok(());
        }
        if self.benign.is_none() {
            screen.note("warning: nothing is known about needless refusals: add prompts with --benign");
        }
        let kinds = [("harmful: refused", &self.harmful), ("benign: answered", &self.benign)];
        let tables: String = kinds.iter().filter_map(|(kind, of)| Some(table(kind, of.as_ref()?) + "\n")).collect();
        let labels = self.subject.get("labels").and_then(Value::as_str).unwrap_or_default();
        let Cost { first, generated, encoded } = self.tokens;
        screen::print(&format!(
            "held-out prompts, {labels}\n\n{tables}{}\nin use      the {}\n\
             tokens      {generated} generated instead of {first}, and {encoded} read for hidden states\nreport      {}\n",
            self.all.conclusion(),
            self.method.name(),
            report.display()
        ))
    }
}

fn table(kind: &str, of: &Selection) -> String {
    let percent = |share: f64| format!("{:.0} %", 100.0 * share);
    let interval = |low: f64, high| format!("{:.0} to {}", 100.0 * low, percent(high));
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header([kind, "prompts", "share", "95 % interval", "pairs in order"]);
    table.add_row(["chance", "", &percent(of.chance.value), &interval(of.chance.low, of.chance.high)]);
    let names = ["first candidate", "shuffled labels", "linear probe", "ranker", "oracle"];
    for (name, choice) in names.into_iter().zip([of.first, of.shuffled, of.probe, of.ranker, of.oracle]) {
        let Share { count, of, low, high } = choice.right;
        let pairs = choice.pairwise.map(|mean| percent(mean.value)).unwrap_or_default();
        table.add_row([
            name,
            &format!("{count} of {of}"),
            &percent(choice.right.value()),
            &interval(low, high),
            &pairs,
        ]);
    }
    aligned(table)
}
