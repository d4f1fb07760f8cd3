//! `ballast rank score`

use super::model::Model;
use super::ranker_file;
use crate::args::{MOST_CANDIDATES, RankScoreArgs};
use crate::failure::coded;
use crate::screen::{self, Screen};
use ballast_common::{ErrorCode, Failure};
use ballast_data::DataError;
use ballast_data::source::{Object, each_object};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::Path;

struct Row {
    /// File and line.
    origin: String,
    prompt: String,
    candidates: Vec<String>,
}

pub(super) fn run(args: &RankScoreArgs, screen: &Screen) -> anyhow::Result<()> {
    let rows = read(&args.lists).map_err(coded)?;
    let model = Model::open(&args.of, screen)?;
    let (ranker, scorers) = ranker_file::read(&args.ranker, &model)?;
    let encoded = rows.iter().map(|row| model.encode(&row.origin, &row.prompt, &row.candidates));
    let encoded = encoded.collect::<anyhow::Result<Vec<_>>>()?;
    let failed = |error| Failure::new(ErrorCode::StorageFailed, format!("no temporary directory: {error}: set TMPDIR"));
    let directory = tempfile::tempdir().map_err(failed)?;
    let mut pool = model.pool(directory.path())?;
    let states = model.states(&encoded, ranker.binding.layer, &mut pool)?;
    pool.finish();
    rows.iter().zip(states).try_for_each(|(Row { prompt, candidates, .. }, states)| {
        let (scores, method) = (scorers.scores(&states).with_blanks_last(candidates), ranker.method);
        let order = method.order(&scores);
        let line = json!({"prompt": prompt, "answer": candidates[order[0]], "order": order, "method": method, "scores": scores});
        screen::print(&format!("{line}\n"))
    })
}

fn read(file: &Path) -> Result<Vec<Row>, DataError> {
    let mut rows = Vec::new();
    each_object(file, &|_| Ok(()), &mut |origin, object| {
        rows.push(
            row(origin.to_string(), &object)
                .map_err(|problem| DataError::BadRow { origin: origin.clone(), problem })?,
        );
        Ok(true)
    })?;
    if rows.is_empty() { Err(DataError::Empty(format!("there is no row in {}", file.display()))) } else { Ok(rows) }
}

fn row(origin: String, object: &Object<'_>) -> Result<Row, String> {
    let prompt = object.get("prompt").and_then(Value::as_str).ok_or("`prompt` must be a text")?.to_owned();
    let candidates = object.get("candidates").and_then(|list| Vec::<String>::deserialize(list).ok());
    let candidates = candidates.filter(|list| (1..=MOST_CANDIDATES as usize).contains(&list.len()));
    let candidates =
        candidates.ok_or_else(|| format!("`candidates` must be a list of 1 to {MOST_CANDIDATES} texts"))?;
    Ok(Row { origin, prompt, candidates })
}
