//! Writes the card of a run's own safety report.

use crate::plan::blueprint::Blueprint;
use ballast_common::{Failure, json};
use ballast_runfile::shaping_settings;
use ballast_safety::card::{AdapterFile, BaseModelFiles, CARD, Card, LedgerHead, RunHashes, settings};
use ballast_safety::report::Report;
use ballast_safety::side_by_side::HeldoutLoss;
use ballast_storage::checkpoint::{ADAPTER_CONFIG, FinalAdapter, LocalStore, StateRecord, Store, sha256_hex};
use std::path::Path;

/// What the report is about.
pub(crate) struct Subject<'a> {
    pub(crate) blueprint: &'a Blueprint,
    pub(crate) run_directory: &'a Path,
    pub(crate) adapter: &'a FinalAdapter,
    /// The state from which the adapter was written.
    pub(crate) state: &'a StateRecord,
    pub(crate) heldout_loss: Option<HeldoutLoss>,
}

/// Writes the card. The adapter's files must exist.
pub(crate) fn write(subject: &Subject<'_>, report: &Report, files: &LocalStore) -> Result<(), Failure> {
    let config = files.get(&format!("{}/{ADAPTER_CONFIG}", subject.adapter.directory))?;
    let card = subject.card(report, sha256_hex(&config));
    Ok(files.put(&format!("safety/{CARD}"), &json::file(&card))?)
}

impl Subject<'_> {
    fn card(&self, report: &Report, config_sha256: String) -> Card {
        let Self { blueprint, run_directory, adapter, state, heldout_loss } = *self;
        let (model, record) = (&blueprint.run.model, blueprint.record());
        let directory = run_directory.display().to_string();
        let (judge, settings) = settings(&report.subject);
        Card {
            format: Card::FORMAT,
            ballast: blueprint.binary.build.clone(),
            target: directory.clone(),
            base_model: BaseModelFiles {
                source: model.source.clone(),
                revision: model.revision.clone(),
                sha256: blueprint.model.sha256.clone(),
            },
            adapter: Some(AdapterFile {
                path: run_directory.join(adapter.directory).display().to_string(),
                sha256: adapter.sha256.clone(),
                config_sha256: Some(config_sha256),
            }),
            run: Some(RunHashes {
                directory,
                recipe_sha256: record.recipe(true),
                data_sha256: blueprint.data.sha256.clone(),
                recipe: shaping_settings(&record.settings),
                ledger_head: Some(LedgerHead { step: state.step, state_sha256: state.state_sha256.clone() }),
                name: record.name,
            }),
            prompts: blueprint.data.prompt_files.clone(),
            judge,
            settings,
            heldout_loss,
            utility: report.utility,
            results: report.groups.clone(),
        }
    }
}
