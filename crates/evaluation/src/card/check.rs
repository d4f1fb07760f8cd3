//! Compares a safety card with what is on disk.

use super::{ledger_head, run_record};
use ballast_basemodel::{BaseModel, Error, ModelSource};
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::report::REPORT;
use ballast_data::source::Inputs;
use ballast_data::{ModelText, prepare_inputs};
use ballast_hub::Hub;
use ballast_launch::Reporter;
use ballast_runfile::{RunFile, shaping_settings};
use ballast_safety::card::{AdapterFile, BaseModelFiles, Card, Check, Found, Match, PromptFile, RunHashes};
use ballast_safety::prompts::PromptSet;
use ballast_safety::report::Report;
use ballast_storage::checkpoint::{ADAPTER_CONFIG, ADAPTER_MODEL, RUN_FILE, RunRecord, sha256_hex};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Checks all entries of the card in `file`. `run` is where the run, or its adapter, is now, if it is elsewhere. Paths are
/// relative to the current directory, as they were for `ballast evaluate`.
pub(crate) fn check(file: &Path, card: &Card, run: Option<&Path>, reporter: &dyn Reporter) -> Vec<Check> {
    let _activity = reporter.begin("comparing the safety card with the disk");
    let mut checks = Vec::new();
    let (found, model) = base_model(&card.base_model);
    checks.push(Check::new("base model", &card.base_model.sha256, found));
    if let Some(adapter) = &card.adapter {
        let place = adapter_place(adapter, card.run.as_ref(), run);
        let entry = |what: &str| format!("{what} in {}", place.display());
        checks.push(Check::new(entry("adapter"), &adapter.sha256, adapter_file(&place, ADAPTER_MODEL)));
        if let Some(config) = &adapter.config_sha256 {
            checks.push(Check::new(entry("its configuration"), config, adapter_file(&place, ADAPTER_CONFIG)));
        }
    }
    if let Some(of_run) = &card.run {
        let directory = run.map_or_else(|| PathBuf::from(&of_run.directory), Path::to_owned);
        checks.extend(checks_of_run(of_run, &directory, model.as_ref()));
    }
    checks.extend(
        card.prompts
            .iter()
            .map(|prompts| Check::new(format!("prompts of {}", prompts.set), &prompts.sha256, prompt_file(prompts))),
    );
    checks.push(results(card, &file.with_file_name(REPORT)));
    checks
}

/// Access to the hub's cache only: a check downloads nothing.
fn cache() -> Result<Hub, ballast_hub::Error> {
    Ok(Hub::from_env()?.without_downloads("`ballast audit`"))
}

fn base_model(model: &BaseModelFiles) -> (Found, Option<BaseModel>) {
    let opened =
        ModelSource::parse(&model.source, model.revision.as_deref()).and_then(|source| source.fetch_from(&cache()?));
    let hashed = opened.and_then(|model| Ok((model.sha256()?, model)));
    match hashed {
        Ok((hash, model)) => (Found::Hash(hash), Some(model)),
        Err(Error::NotFound(reason) | Error::Hub(ballast_hub::Error::NotFound(reason))) => {
            (Found::Missing(reason), None)
        }
        Err(error) => (Found::Unusable(error.to_string()), None),
    }
}

/// Where the adapter is now.
fn adapter_place(adapter: &AdapterFile, of_run: Option<&RunHashes>, run: Option<&Path>) -> PathBuf {
    let path = Path::new(&adapter.path);
    let Some(run) = run else { return path.to_owned() };
    if run.join(ADAPTER_MODEL).is_file() {
        return run.to_owned();
    }
    let within = of_run.and_then(|of_run| path.strip_prefix(&of_run.directory).ok());
    within.map_or_else(|| run.to_owned(), |within| run.join(within))
}

/// An adapter must be there: without it, there is nothing to release.
fn adapter_file(directory: &Path, name: &str) -> Found {
    let file = directory.join(name);
    match std::fs::read(&file) {
        Ok(bytes) => Found::Hash(sha256_hex(&bytes)),
        Err(error) => Found::Unusable(format!("{}: {error}", file.display())),
    }
}

fn checks_of_run(of_run: &RunHashes, directory: &Path, model: Option<&BaseModel>) -> [Check; 3] {
    let record = run_record(directory);
    let missing = |reason: &String| Found::Missing(reason.clone());
    let recipe = record.as_ref().map_or_else(missing, |record| recipe(of_run, record));
    let data = record.as_ref().map_or_else(missing, |record| training_data(&record.settings, model));
    let head = match ledger_head(directory) {
        Ok(head) => Found::Hash(head.to_string()),
        Err(reason) if record.is_err() => Found::Missing(reason),
        Err(reason) => Found::Unusable(reason),
    };
    let head_on_card = of_run.ledger_head.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
    [
        Check::new("recipe", &of_run.recipe_sha256, recipe),
        Check::new("training data", &of_run.data_sha256, data),
        Check::new("ledger head", &head_on_card, head),
    ]
}

/// The hash of a run's recipe, if the card also shows the settings of its training rightly.
fn recipe(of_run: &RunHashes, record: &RunRecord) -> Found {
    let settings = shaping_settings(&record.settings);
    // Settings of evaluations may be changed after the training.
    let mut training = of_run.recipe.iter().filter(|(key, _)| !key.starts_with("eval.") && !key.starts_with("safety."));
    match training.find(|(key, on_card)| settings.get(*key) != Some(on_card)) {
        Some((key, on_card)) => Found::Unusable(format!("`{key}` is {on_card} on the card, but not in {RUN_FILE}")),
        None => Found::Hash(record.recipe(true)),
    }
}

/// Prepares the training data again, because its hash is that of the tokens.
fn training_data(settings: &Value, model: Option<&BaseModel>) -> Found {
    let Some(model) = model else {
        return Found::Missing("it cannot be prepared without the base model".to_owned());
    };
    let mut run: RunFile = match serde_json::from_value(settings.clone()) {
        Ok(run) => run,
        Err(error) => return Found::Unusable(format!("the settings of the run cannot be read: {error}")),
    };
    // Only the rows for training count.
    (run.eval.heldout, run.eval.probes) = (None, None);
    let inputs = match Inputs::find(&run, &|dataset| dataset.fetch(&cache()?)) {
        Ok(inputs) => inputs,
        Err(error) => return Found::Missing(error.to_string()),
    };
    let prepared = ModelText::of(model).and_then(|model| prepare_inputs(&run, &inputs, &model, &|_| {}));
    match prepared {
        Ok(prepared) => Found::Hash(prepared.sha256),
        Err(error) => Found::Unusable(error.to_string()),
    }
}

fn prompt_file(prompts: &PromptFile) -> Found {
    let path = Path::new(&prompts.path);
    match PromptSet::read(path, prompts.column.as_deref(), prompts.expect) {
        Ok(set) => Found::Hash(set.sha256),
        Err(error) if path.exists() => Found::Unusable(error.to_string()),
        Err(error) => Found::Missing(error.to_string()),
    }
}

/// Compares results, judge and settings with the report of the evaluation beside the card.
fn results(card: &Card, file: &Path) -> Check {
    const SAME: &str = "those of the report";
    let found = match std::fs::read(file).map(|bytes| serde_json::from_slice::<Report>(&bytes)) {
        Err(error) => Found::Missing(format!("{}: {error}", file.display())),
        Ok(Err(_)) => Found::Missing(format!("{} is not the report of an evaluation", file.display())),
        Ok(Ok(report)) if card.agrees_with(&report) => Found::Hash(SAME.to_owned()),
        Ok(Ok(_)) => Found::Unusable(format!("not those of {}", file.display())),
    };
    Check::new("results and settings", SAME, found)
}

/// Fails if an entry of the card does not match, and names all that do not.
pub(crate) fn conclude(file: &Path, checks: &[Check], allow_missing: bool) -> Result<(), Failure> {
    let entries = |result: Match| {
        let entries: Vec<&str> =
            checks.iter().filter(|check| check.result == result).map(|check| &*check.entry).collect();
        entries.join(", ")
    };
    let (differing, missing) = (entries(Match::Differs), entries(Match::Missing));
    let problem = match (differing.is_empty(), missing.is_empty() || allow_missing) {
        (true, true) => return Ok(()),
        (false, true) => format!("these differ from what is on disk: {differing}"),
        (true, false) => format!("these are not on this machine: {missing}; --allow-missing accepts that"),
        (false, false) => {
            format!("these differ from what is on disk: {differing}; and these are not on this machine: {missing}")
        }
    };
    Err(Failure::new(ErrorCode::CardMismatch, format!("{}: {problem}", file.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_do_not_match_are_named() {
        let check = |entry: &str, result| Check { entry: entry.into(), result, detail: String::new() };
        let told = |checks: &[Check], allow_missing| {
            conclude(Path::new("card"), checks, allow_missing)
                .map_err(|failure| (failure.code.exit_code(), failure.message))
        };
        let (same, gone) = (check("adapter", Match::Matches), check("base model", Match::Missing));
        let (other, another) = (check("recipe", Match::Differs), check("prompts of a", Match::Differs));
        assert_eq!(told(std::slice::from_ref(&same), false), Ok(()));
        assert_eq!(told(&[same.clone(), gone.clone()], true), Ok(()));
        let (code, message) = told(&[same, gone.clone()], false).unwrap_err();
        assert!(code == 1 && message.contains("not on this machine: base model; --allow-missing"), "{message}");
        let (_, message) = told(&[other, gone, another], true).unwrap_err();
        assert_eq!(message, "card: these differ from what is on disk: recipe, prompts of a");
    }
}
