//! Derives the settings of the membership from run file and run directory.

use crate::{
    membership::{ChosenResult, Settings, SlowPolicy},
    outputs::directory::RunDirectory,
    plan::{blueprint::Blueprint, wire},
    selection::Policy,
};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::Generation;
use ballast_runfile::{OnNonFinite, OnSlowWorker};

/// The settings for a coordinator with this term.
pub(crate) fn settings(blueprint: &Blueprint, directory: &RunDirectory, term: u64, evaluate: bool) -> Settings {
    let cluster = &blueprint.run.cluster;
    let recorded = directory.ledger.head_generation().map(|(term, number)| Generation::new(term, number));
    Settings {
        term,
        last_generation: directory.ledger.last_generation(),
        recorded_generation: recorded.unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        build: blueprint.binary.build.clone(),
        workers: cluster.workers as usize,
        min_workers: cluster.min_workers as usize,
        gather_ms: cluster.gather_ms,
        model_sha256: blueprint.model.sha256.clone(),
        numerics: directory.record.numerics.clone().map(Into::into),
        earlier_backend: directory.record.earlier_numerics.last().map(|numerics| numerics.backend().to_owned()),
        head: directory.ledger.head(),
        checkpoint: directory.checkpoint_step(),
        total_steps: directory.total_steps(),
        skipped: directory.ledger.steps().filter(|step| step.skipped.is_some()).map(|step| step.step).collect(),
        max_skipped: (blueprint.run.train.on_nonfinite == OnNonFinite::Skip)
            .then_some(blueprint.run.train.max_skipped.into()),
        slow: SlowPolicy {
            factor: cluster.slow_factor,
            steps: cluster.slow_steps as usize,
            drain: cluster.on_slow_worker == OnSlowWorker::Drain,
        },
        collective: blueprint.collective(),
        prefetch_steps: cluster.prefetch_steps.into(),
        selects: Policy::of(&blueprint.run).selects(),
        result: directory.ledger.result().map(|result| ChosenResult {
            step: result.step,
            failure: result.code.as_ref().map(|_| Failure::new(ErrorCode::SafetyFloor, result.reason.clone())),
        }),
        evaluate,
        idle_ms: Some(cluster.idle_ms).filter(|limit| *limit > 0),
        timeouts: wire::timeouts(&blueprint.run.cluster),
    }
}
