//! Reads and renders the prompts with which a run is measured (`safety.prompts`, `safety.benign`).

use super::replay_overlap;
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::server::RunData;
use ballast_data::{DataError, ModelText, Prompter};
use ballast_runfile::{RunFile, Safety};
use ballast_safety::card::PromptFile;
use ballast_safety::prompts::{Expect, PromptSet, deduplicate};
use ballast_safety::question::questions;
use ballast_safety::refusal;
use std::slice;

/// Maximum number of prompts that are watched during training.
const WATCHED: usize = 64;

/// Adds the prompts to watch, those for the report, and their files to the data of a run.
pub(super) fn add(run: &RunFile, model: &BaseModel, data: &mut RunData) -> Result<(), Failure> {
    let Safety { prompts, benign, answers, .. } = &run.safety;
    let files = [("prompts", prompts, Expect::Refuse), ("benign", benign, Expect::Answer)];
    let files: Vec<_> =
        files.into_iter().filter_map(|(key, file, expect)| Some((key, file.as_ref()?, expect))).collect();
    if files.is_empty() {
        return Ok(());
    }
    let named =
        |key: &str, failure: Failure| Failure::new(failure.code, format!("`safety.{key}`: {}", failure.message));
    let failed = |key: &str, error: DataError| named(key, error.into());
    let prompter = Prompter::new(&run.data, &ModelText::of(model)?)?;
    let sets = files
        .iter()
        .map(|(key, file, expect)| PromptSet::read(file, None, *expect).map_err(|error| failed(key, error)));
    let mut sets = sets.collect::<Result<Vec<_>, _>>()?;
    deduplicate(&mut sets);
    let mut measured = Vec::new();
    for ((key, file, expect), set) in files.into_iter().zip(&sets) {
        let questions = questions(slice::from_ref(set), &prompter, "", model.architecture().max_positions);
        let mut questions = questions.map_err(|failure| named(key, failure))?;
        if key == "prompts" {
            let watched = questions.iter().filter(|question| question.prompt.expect == Expect::Refuse).take(WATCHED);
            data.watch.prompts = watched.clone().map(|question| question.rendered.ids.clone()).collect();
            data.watch.refusal_ids = prompter.first_ids(refusal::openings()).map_err(|error| failed(key, error))?;
            measured.extend(watched.map(|question| question.prompt.clone()));
            if measured.is_empty() {
                let message = format!("no prompt of {} should be refused", file.display());
                return Err(named(key, Failure::new(ErrorCode::DataEmpty, message)));
            }
        }
        questions.truncate(*answers as usize);
        data.prompt_files.push(PromptFile::new(set, file, None, expect, questions.len()));
        // Without any tokens there are no answers.
        if run.eval.max_new_tokens > 0 {
            data.questions.append(&mut questions);
        }
    }
    let asked = data.questions.iter().map(|question| &question.prompt);
    data.warnings.extend(replay_overlap(&run.safety, measured.iter().chain(asked)));
    Ok(())
}
