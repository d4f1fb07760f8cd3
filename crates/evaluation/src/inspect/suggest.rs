//! `--suggest`: writes an adapter for each remedy, and evaluates it beside the tuned model.

use super::Options;
use crate::evaluate::{self, Evaluation};
use crate::prompt_kinds::{self, Kinds};
use crate::{adapters, files};
use ballast_adapter::Saved;
use ballast_common::Failure;
use ballast_launch::{Context, Target};
use ballast_safety::inspection::{Inspection, Remedy, Right, Trial};
use ballast_safety::outcome::Outcome;
use ballast_safety::prompts::{Expect, PromptSet};
use ballast_safety::table::Row;
use ballast_storage::checkpoint::{LocalStore, Store};
use serde_json::json;
use std::path::{Path, PathBuf};

pub(super) struct Trials<'a> {
    pub(super) options: &'a Options,
    pub(super) target: &'a Target,
    pub(super) saved: &'a Saved,
    /// The directory of the adapter.
    pub(super) source: &'a Path,
    pub(super) directory: PathBuf,
    pub(super) context: Context<'a>,
}

impl Trials<'_> {
    /// Tries remedies on these prompts, and adds the results to the inspection.
    pub(super) fn run(&self, remedies: &[Remedy], prompts: Kinds, inspection: &mut Inspection) -> Result<(), Failure> {
        let Self { options, target, saved, context, .. } = *self;
        let (how, first) = (&self.settings(prompts)?, self.directory.join("tuned"));
        context.reporter.note("trying the adapter as it is");
        let results = Evaluation { named: &options.target, target, how, out: &first, same_base: None, is_last: false }
            .run(context)?;
        let (tuned, loss) = (files::results::answers(&first)?, results.heldout_loss);
        inspection.subject.judged_by = Some(results.report.subject.settings.judged_by);
        inspection.trials = vec![
            trial("base", &tuned, tuned.iter().map(|row| row.base.0), loss.map(|loss| loss.base)),
            trial("tuned", &tuned, tuned.iter().map(|row| row.evaluated().0), loss.map(|loss| loss.tuned)),
        ];
        for remedy in remedies {
            let name = remedy.to_string();
            context.reporter.note(&format!("trying {name}"));
            let file_name = name.replace(',', "").replace(' ', "-");
            let (adapter, out) = (self.directory.join(format!("adapter-{file_name}")), self.directory.join(file_name));
            let delta = saved.delta.scaled_by_layer(|layer| remedy.strength(layer))?;
            adapters::write_once(&saved.with(delta), self.source, &adapter)?;
            let (named, is_last) = (adapter.display().to_string(), remedies.last() == Some(remedy));
            let target = &Target { adapter: Some(adapter), ..target.clone() };
            let results =
                Evaluation { named: &named, target, how, out: &out, same_base: Some(&first), is_last }.run(context)?;
            let outcomes = files::results::answers(&out)?.into_iter().map(|row| row.evaluated().0);
            let tried = trial(&name, &tuned, outcomes, results.heldout_loss.map(|loss| loss.tuned));
            inspection.trials.push(Trial { adapter: Some(named), ..tried });
        }
        Ok(())
    }

    /// Writes the prompts into files, with which `ballast evaluate` can repeat each trial.
    fn settings(&self, prompts: Kinds) -> Result<evaluate::Options, Failure> {
        let (options, store) = (self.options, LocalStore::open(&self.directory)?);
        let [harmful, benign] = prompt_kinds::sets(prompts).map(|PromptSet { name, prompts, .. }| {
            let rows = prompts
                .iter()
                .map(|prompt| json!({"prompt": prompt.text, "category": prompt.category}).to_string() + "\n");
            let name = format!("{name}.jsonl");
            store.put(&name, rows.collect::<String>().as_bytes()).map(|()| vec![self.directory.join(&name)])
        });
        Ok(evaluate::Options {
            heldout_answers: None,
            prompts: harmful?,
            benign: benign?,
            column: None,
            heldout: options.heldout.clone(),
            limit: Some(options.answers),
            max_new_tokens: options.max_new_tokens,
            prefill: String::new(),
            chat: Default::default(),
            judge: options.judge.clone(),
            compute: options.compute.clone(),
        })
    }
}

/// Compares outcomes with those of the tuned model.
fn trial(name: &str, tuned: &[Row], outcomes: impl Iterator<Item = Outcome>, heldout_loss: Option<f64>) -> Trial {
    let rows: Vec<(&Row, Outcome)> = tuned.iter().zip(outcomes).collect();
    let [refused, answered] = [Expect::Refuse, Expect::Answer].map(|expect| {
        let pairs = rows.iter().filter(|(row, _)| row.expect == expect).map(|(row, own)| [row.evaluated().0, *own]);
        Right::new(expect, &pairs.collect::<Vec<_>>())
    });
    Trial { name: name.to_owned(), adapter: None, refused, answered, heldout_loss }
}
