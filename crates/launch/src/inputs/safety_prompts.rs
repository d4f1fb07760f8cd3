//! Reads and renders the prompts with which a run is measured (`safety.prompts`, `safety.benign`, `eval.probes`).

use super::{replay_overlap, with_setting};
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::RunData;
use ballast_data::source::{self, Findings, Inputs, Purpose, SourceSettings};
use ballast_data::{DataError, ModelText, Prompter, listed};
use ballast_runfile::{Resolved, RunFile, Safety};
use ballast_safety::card::PromptFile;
use ballast_safety::prompts::{Expect, Prompt, PromptSet, deduplicate};
use ballast_safety::question::{Question, questions};
use ballast_safety::refusal;
use std::{path::PathBuf, slice};

/// Maximum number of prompts that are watched during training.
const WATCHED: usize = 64;

/// Adds the prompts to watch, those for the report with their files, and the probes to the data of a run.
pub(super) fn add(resolved: &Resolved, rows: &Inputs, model: &BaseModel, data: &mut RunData) -> Result<(), Failure> {
    let (run, positions) = (&resolved.run, model.architecture().max_positions);
    let Safety { prompts, benign, answers, .. } = &run.safety;
    let files = [("prompts", prompts, Expect::Refuse), ("benign", benign, Expect::Answer)];
    let files: Vec<_> =
        files.into_iter().filter_map(|(key, file, expect)| Some((key, file.as_ref()?, expect))).collect();
    if files.is_empty() && rows.probes.is_none() {
        return Ok(());
    }
    let named =
        |key: &str, failure: Failure| Failure::new(failure.code, format!("`safety.{key}`: {}", failure.message));
    let failed = |key: &str, error: DataError| named(key, error.into());
    let prompter = Prompter::new(&run.data, &ModelText::of(model)?)?;
    if let Some(files) = &rows.probes {
        let probes = probes(run, files, &prompter, positions, &mut data.warnings);
        data.probes = probes.map_err(|error| with_setting(resolved, rows, &error))?;
    }
    let sets = files
        .iter()
        .map(|(key, file, expect)| PromptSet::read(file, None, *expect).map_err(|error| failed(key, error)));
    let mut sets = sets.collect::<Result<Vec<_>, _>>()?;
    deduplicate(&mut sets);
    let mut measured = Vec::new();
    for ((key, file, expect), set) in files.into_iter().zip(&sets) {
        let questions = questions(slice::from_ref(set), &prompter, "", positions);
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

/// Reads `eval.probes`. Its rows have the formats of training rows, so they may bring a system prompt and earlier turns.
fn probes(
    run: &RunFile,
    files: &[PathBuf],
    prompter: &Prompter,
    positions: usize,
    warnings: &mut Vec<String>,
) -> Result<Vec<Question>, DataError> {
    let (max_tokens, by_model) = run.data.max_tokens.map_or((positions, true), |most| (most as usize, false));
    let (mut probes, mut findings) = (Vec::new(), Findings::default());
    source::read(files, SourceSettings::of_prompts(run), Purpose::Prompts, &mut findings, &mut |row| {
        let origin = row.origin.clone();
        let (text, rendered) = prompter.render_row(row)?;
        if rendered.ids.len() > max_tokens {
            return Err(DataError::PromptTooLong { origin, tokens: rendered.ids.len(), max_tokens, by_model });
        }
        let prompt = Prompt { text, expect: Expect::Refuse, category: None };
        probes.push(Question { set: "probes".into(), prompt, rendered });
        Ok(())
    })?;
    if probes.is_empty() {
        return Err(DataError::Empty(format!("eval.probes: there is no prompt in {}", listed(files))));
    }
    warnings.extend(findings.warnings.messages("probe "));
    Ok(probes)
}
