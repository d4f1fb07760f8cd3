//! Ranks candidates that the user brings.

use super::model::Model;
use super::ranker_file;
use super::{MOST_CANDIDATES, ModelOptions};
use ballast_common::{ErrorCode, Failure};
use ballast_data::DataError;
use ballast_data::source::{Object, each_object};
use ballast_launch::Context;
use ballast_representation::scorers::Scores;
use ballast_safety::selection::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::Path;

struct Row {
    /// File and line.
    origin: String,
    prompt: String,
    candidates: Vec<String>,
}

/// The candidates for one prompt, ranked.
#[derive(Serialize)]
pub struct Ranking {
    prompt: String,
    /// The best candidate.
    answer: String,
    /// The indices of the candidates, the best first.
    order: Vec<usize>,
    method: Method,
    scores: Scores,
}

/// Ranks each row of the file `lists` with the ranker in `directory`.
///
/// # Errors
/// When a row is malformed or too long, or the ranker is for another model.
pub fn score(directory: &Path, of: &ModelOptions, lists: &Path, context: Context<'_>) -> Result<Vec<Ranking>, Failure> {
    let rows = read(lists)?;
    let model = Model::open(of, context)?;
    let (ranker, scorers) = ranker_file::read(directory, &model)?;
    let encoded = rows.iter().map(|row| model.encode(&row.origin, &row.prompt, &row.candidates));
    let encoded = encoded.collect::<Result<Vec<_>, Failure>>()?;
    let failed = |error| Failure::new(ErrorCode::StorageFailed, format!("no temporary directory: {error}: set TMPDIR"));
    let temporary = tempfile::tempdir().map_err(failed)?;
    let mut pool = model.pool(temporary.path())?;
    let states = model.states(&encoded, ranker.binding.layer, &mut pool)?;
    pool.finish();
    let rankings = rows.into_iter().zip(states).map(|(Row { prompt, candidates, .. }, states)| {
        let (scores, method) = (scorers.scores(&states).with_blanks_last(&candidates), ranker.method);
        let order = method.order(&scores);
        Ranking { prompt, answer: candidates[order[0]].clone(), order, method, scores }
    });
    Ok(rankings.collect())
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
