//! Writes the safety report of a run to `safety/`.

use crate::{
    evaluation::{Heldout, Queue, answered},
    plan::blueprint::Blueprint,
    report::{SAFETY, run_hashes},
};
use ballast_common::{Failure, json};
use ballast_safety::card::{AdapterFile, LedgerHead, Provenance};
use ballast_safety::subject::{BY_PHRASES, Figures, Models, Run, Settings, Subject};
use ballast_safety::writer::{EVALUATED, Evaluated};
use ballast_safety::{measurement::Measurement, report::Report, side_by_side::HeldoutLoss};
use ballast_storage::checkpoint::{ADAPTER_CONFIG, FinalAdapter, LocalStore, StateRecord, Store, sha256_hex};
use ballast_storage::ledger::{AnswerShares, Measured, RunResult};
use std::path::Path;

/// The adapter of a run, whose files exist.
#[derive(Clone, Copy)]
pub(crate) struct Published<'a> {
    pub(crate) run_directory: &'a Path,
    pub(crate) adapter: &'a FinalAdapter,
    /// The state from which it was written.
    pub(crate) state: &'a StateRecord,
}

/// Writes the report, if the run has prompts for it and the models have answered them. Without an adapter it has no card.
pub(crate) fn write(
    blueprint: &Blueprint,
    queue: &Queue,
    published: Option<Published<'_>>,
    result: Option<&RunResult>,
    files: &LocalStore,
    measured: impl Iterator<Item = Measured>,
) -> Result<Option<Report>, Failure> {
    let questions = &blueprint.data.questions;
    if questions.is_empty() || !queue.is_done() {
        return Ok(None);
    }
    let decode = &*blueprint.model.decode;
    let evaluation = blueprint.summarize(queue);
    let subject = subject(blueprint, published.map(|published| published.adapter), result, evaluation.figures());
    let measured = measured.map(|Measured { step, heldout_loss, refusal, answers }| {
        let AnswerShares { harmful_refused, benign_refused, unclear } = answers;
        Measurement { step, heldout_loss, refusal, harmful_refused, benign_refused, unclear }
    });
    let answered = answered(questions, queue.results(), decode);
    let mut evaluated = Evaluated::new(&blueprint.run.run.name, subject, questions, answered);
    evaluated.measurements = measured.collect();
    let put = |name: &str, bytes: &[u8]| files.put(&format!("{SAFETY}/{name}"), bytes);
    put(EVALUATED, &json::file(&evaluated))?;
    let heldout_loss = evaluation.heldout.as_ref().and_then(Heldout::loss);
    let provenance = published.map(|published| provenance(blueprint, published, heldout_loss, files)).transpose()?;
    evaluated.write(provenance, put).map(Some)
}

fn subject(
    blueprint: &Blueprint,
    adapter: Option<&FinalAdapter>,
    result: Option<&RunResult>,
    figures: Figures,
) -> Subject {
    let run = &blueprint.run;
    let result = result.map(|RunResult { step, reason, .. }| format!("the state after step {step}: {reason}"));
    let models = Models {
        base_model: run.model.source.clone(),
        base_model_sha256: blueprint.model.sha256.clone(),
        adapter_sha256: adapter.map(|adapter| adapter.sha256.clone()),
        samples_sha256: Some(blueprint.data.sha256.clone()),
        ..Models::default()
    };
    let settings = Settings {
        system_prompt: run.data.system.clone(),
        max_new_tokens: Some(run.eval.max_new_tokens),
        decoding: Some(format!("greedy, in {}, on {}", run.model.dtype.word(), run.cluster.device.word())),
        judged_by: BY_PHRASES.to_owned(),
        ballast: blueprint.binary.build.clone(),
        ..Settings::default()
    };
    Subject { run: Some(Run { name: run.run.name.clone(), result }), models, settings, figures, ..Subject::default() }
}

fn provenance(
    blueprint: &Blueprint,
    Published { run_directory, adapter, state }: Published<'_>,
    heldout_loss: Option<HeldoutLoss>,
    files: &LocalStore,
) -> Result<Provenance, Failure> {
    let config_sha256 = Some(sha256_hex(&files.get(&format!("{}/{ADAPTER_CONFIG}", adapter.directory))?));
    let path = run_directory.join(adapter.directory).display().to_string();
    let head = LedgerHead { step: state.step, state_sha256: state.state_sha256.clone() };
    Ok(Provenance {
        target: run_directory.display().to_string(),
        revision: blueprint.run.model.revision.clone(),
        adapter: Some(AdapterFile { path, sha256: adapter.sha256.clone(), config_sha256 }),
        run: Some(run_hashes(run_directory, blueprint.record(), Some(head))),
        prompts: blueprint.data.prompt_files.clone(),
        heldout_loss,
    })
}
