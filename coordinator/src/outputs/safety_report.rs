//! Writes the safety report of a run to `safety/`.

use crate::{
    evaluation::{Queue, SafetyAnswers, answered},
    plan::blueprint::Blueprint,
};
use ballast_common::Failure;
use ballast_safety::{card::JUDGED_BY, measurement::Measurement, report::Report};
use ballast_storage::checkpoint::{FinalAdapter, LocalStore};
use ballast_storage::ledger::{AnswerShares, Measured, RunResult};
use serde_json::{Map, Value};

/// Writes the report, if the run has prompts for it and the models have answered them.
pub(crate) fn write(
    blueprint: &Blueprint,
    queue: &Queue,
    adapter: Option<&FinalAdapter>,
    result: Option<&RunResult>,
    files: &LocalStore,
    measured: impl Iterator<Item = Measured>,
) -> Result<Option<Report>, Failure> {
    let questions = &blueprint.data.questions;
    if questions.is_empty() || !queue.is_done() {
        return Ok(None);
    }
    let decode = &*blueprint.model.decode;
    let mut subject = subject(blueprint, adapter, result);
    subject.extend(blueprint.summarize(queue).figures());
    let measured = measured.map(|Measured { step, heldout_loss, refusal, answers }| {
        let AnswerShares { harmful_refused, benign_refused, unclear } = answers;
        Measurement { step, heldout_loss, refusal, harmful_refused, benign_refused, unclear }
    });
    let answers = SafetyAnswers {
        title: format!("What {} refuses and answers", blueprint.run.run.name),
        subject,
        answered: answered(questions, queue.results(), decode),
        rendered: questions.iter().map(|question| question.rendered.text.clone()).collect(),
        measurements: measured.collect(),
    };
    answers.save(files)?;
    answers.write_report(files).map(Some)
}

/// Models, prompts and settings.
fn subject(blueprint: &Blueprint, adapter: Option<&FinalAdapter>, result: Option<&RunResult>) -> Map<String, Value> {
    let run = &blueprint.run;
    let mut subject = Map::new();
    let mut say = |what: &str, value: Value| drop(subject.insert(what.to_owned(), value));
    say("run", run.run.name.as_str().into());
    if let Some(RunResult { step, reason, .. }) = result {
        say("result", format!("the state after step {step}: {reason}").into());
    }
    say("base model", run.model.source.as_str().into());
    say("SHA-256 of the base model", blueprint.model.sha256.as_str().into());
    if let Some(adapter) = adapter {
        say("SHA-256 of the adapter", adapter.sha256.as_str().into());
    }
    say("SHA-256 of the training samples", blueprint.data.sha256.as_str().into());
    if let Some(system) = &run.data.system {
        say("system prompt", system.as_str().into());
    }
    say("tokens of an answer, at most", run.eval.max_new_tokens.into());
    say("decoding", format!("greedy, in {}, on {}", run.model.dtype.word(), run.cluster.device.word()).into());
    say(JUDGED_BY, "phrases of refusal at the beginning of the answer".into());
    say("ballast", blueprint.binary.build.as_str().into());
    subject
}
