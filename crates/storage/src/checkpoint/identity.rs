//! The identity of a run in `run.json`, and whether a run file may continue the run in a directory.

use super::{
    Numerics, sha256_hex,
    store::{Store, StoreError},
};
use ballast_common::json;
use ballast_common::{ErrorCode, Failure, counted};
use ballast_runfile::{Resume, RunFile, shaping_settings};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Name of the file in the run directory.
pub const RUN_FILE: &str = "run.json";

/// The advice in every refusal. A run directory and a store belong together.
const ELSEWHERE: &str = "choose another run.dir, and another checkpoint.store where one is set";

/// Inputs that an [`Identity`] holds as hashes only.
const BASE_MODEL: &str = "base model";
const PREPARED_DATA: &str = "prepared data";

/// All settings and inputs that influence the trained adapter, by name. Two runs with the same identity train the same
/// adapter bit for bit, with any number of workers and threads; only the number of steps may be extended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Identity(BTreeMap<String, String>);

impl Identity {
    /// The identity of a run file with resolved target modules, base model and prepared set.
    #[must_use]
    pub fn new(run: &RunFile, target_modules: &[String], model_sha256: &str, data_sha256: &str) -> Self {
        let inputs = [(BASE_MODEL, model_sha256.to_owned()), (PREPARED_DATA, data_sha256.to_owned())];
        let fields = inputs.into_iter().chain(run.identity(target_modules));
        Self(fields.map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Adds the hash of an input that only some runs have.
    #[must_use]
    pub fn with(mut self, name: &str, sha256: Option<&str>) -> Self {
        self.0.extend(sha256.map(|sha256| (name.to_owned(), sha256.to_owned())));
        self
    }

    /// SHA-256 (hex) of the base model.
    #[must_use]
    pub fn model_sha256(&self) -> &str {
        self.0.get(BASE_MODEL).map_or("", String::as_str)
    }

    /// SHA-256 (hex) of the prepared set.
    #[must_use]
    pub fn data_sha256(&self) -> &str {
        self.0.get(PREPARED_DATA).map_or("", String::as_str)
    }
}

/// The content of `run.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunRecord {
    /// Version of the format.
    pub format: u32,
    /// Name of the run.
    pub name: String,
    /// Optimizer steps in the whole run.
    pub total_steps: u64,
    /// All that influences the trained adapter.
    pub identity: Identity,
    /// SHA-256 (hex) of the coordinator's binary at its last start.
    pub binary_sha256: String,
    /// Version and source revision of that binary; empty in files of older versions.
    #[serde(default)]
    pub build: String,
    /// Numerics of the first worker of that build.
    pub numerics: Option<Numerics>,
    /// Numerics of earlier builds, newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_numerics: Vec<Numerics>,
    /// SHA-256 (hex) of the rows and prompts that are measured during training, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_sha256: Option<String>,
    /// The resolved run file.
    pub settings: Value,
}

impl RunRecord {
    /// The version that this code writes and reads.
    pub const FORMAT: u32 = 1;

    /// Writes `run.json`.
    ///
    /// # Errors
    /// When the store fails.
    pub fn write(&self, store: &dyn Store) -> Result<(), Failure> {
        Ok(store.put(RUN_FILE, &json::file(self))?)
    }

    /// Takes over the numerics recorded so far. Each build must keep the numerics that it started with, even when
    /// another build has trained in between.
    pub fn continue_from(&mut self, there: Self) {
        let known = there.earlier_numerics.into_iter().chain(there.numerics);
        let (own, others): (Vec<Numerics>, _) = known.partition(|numerics| numerics.build == self.build);
        (self.numerics, self.earlier_numerics) = (own.into_iter().next_back(), others);
    }

    /// Every difference in identity, as `name (there, here)`.
    fn differences(&self, here: &Self) -> Vec<String> {
        let names: BTreeSet<&String> = self.identity.0.keys().chain(here.identity.0.keys()).collect();
        let value = |record: &Self, name| record.identity.0.get(name).map_or("not set", String::as_str).to_owned();
        let (hashed, plain): (Vec<&String>, Vec<&String>) = names
            .into_iter()
            .filter(|name| self.identity.0.get(*name) != here.identity.0.get(*name))
            .partition(|name| [BASE_MODEL, PREPARED_DATA].contains(&name.as_str()));
        let plain = plain.into_iter().map(|name| difference(name, &value(self, name), &value(here, name)));
        let inputs = if hashed.is_empty() { Vec::new() } else { self.changed_inputs(here) };
        inputs.into_iter().chain(plain).collect()
    }

    /// The settings that explain a changed base model or prepared set; if there is none, the changed files.
    fn changed_inputs(&self, here: &Self) -> Vec<String> {
        let text = |value: &Value| match value {
            Value::Null => "not set".to_owned(),
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        let there = shaping_settings(&self.settings);
        let shapes_inputs =
            |name: &str| ["model.", "data.", "lookahead."].iter().any(|section| name.starts_with(section));
        let changed: Vec<String> = shaping_settings(&here.settings)
            .iter()
            .filter(|(name, _)| shapes_inputs(name) && !here.identity.0.contains_key(*name))
            .map(|(name, ours)| (name, there.get(name).unwrap_or(&Value::Null), ours))
            .filter(|(_, theirs, ours)| theirs != ours)
            .map(|(name, theirs, ours)| difference(name, &text(theirs), &text(ours)))
            .collect();
        // A different tokenizer changes the prepared data too.
        let file = if self.identity.0.get(BASE_MODEL) == here.identity.0.get(BASE_MODEL) {
            "the rows of data.train, which have changed"
        } else {
            "the files of model.source, which have changed"
        };
        if changed.is_empty() { vec![file.to_owned()] } else { changed }
    }

    /// Hash of everything that determines the state after a step: a step that is repeated with the same recipe must
    /// reproduce its state hash. The number of steps is part of it only when the learning rate depends on it.
    #[must_use]
    pub fn recipe(&self, steps_matter: bool) -> String {
        let steps = if steps_matter { self.total_steps } else { 0 };
        sha256_hex(format!("{:?} {steps}", self.identity.0).as_bytes())
    }
}

fn difference(name: &str, there: &str, here: &str) -> String {
    format!("{name} ({there} there, {here} here)")
}

/// Checks whether this run may use the store, and returns the record of the run that is already there.
///
/// # Errors
/// `RunDirectoryInUse` when the store holds a run of another name, or any run while `resume` is `never`;
/// `CheckpointMismatch` when the existing run differs, with every difference; `StorageFailed` when it cannot be read.
pub fn admit(store: &dyn Store, run: &RunRecord, resume: Resume) -> Result<Option<RunRecord>, Failure> {
    let bytes = match store.get(RUN_FILE) {
        Ok(bytes) => bytes,
        Err(StoreError::NotFound(_)) => return Ok(None),
        Err(e) => return Err(e.into()),
    };
    let place = store.place();
    let mismatch = |message: String| Err(Failure::new(ErrorCode::CheckpointMismatch, message));
    let there: RunRecord = match serde_json::from_slice(&bytes) {
        Ok(record) => record,
        Err(e) => return mismatch(format!("{RUN_FILE} of {place} cannot be read: {e}")),
    };
    let in_use = |message: String| Err(Failure::new(ErrorCode::RunDirectoryInUse, message));
    if resume == Resume::Never {
        return in_use(format!(
            "{place} holds run {:?} already and checkpoint.resume is \"never\": {ELSEWHERE}",
            there.name
        ));
    }
    if there.name != run.name {
        return in_use(format!("{place} holds run {:?}, this is {:?}: {ELSEWHERE}", there.name, run.name));
    }
    if there.format != RunRecord::FORMAT {
        return mismatch(format!("{RUN_FILE} has format {}, known is {}", there.format, RunRecord::FORMAT));
    }
    let differences = there.differences(run);
    if !differences.is_empty() {
        return mismatch(format!(
            "{place} holds a run that differs in {}: undo the change or {ELSEWHERE}",
            differences.join(", ")
        ));
    }
    if run.total_steps < there.total_steps {
        return mismatch(format!(
            "{place} holds a run of {}, this one has {}: steps may be added, not taken away; set train.epochs and train.max_steps as \
             they were, or {ELSEWHERE}",
            counted(there.total_steps, "step"),
            run.total_steps
        ));
    }
    Ok(Some(there))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::MemoryStore;
    use ballast_proto::v1::NumericsFingerprint;

    fn record(change: impl Fn(&mut RunFile), total_steps: u64) -> RunRecord {
        let mut run = RunFile::default();
        change(&mut run);
        RunRecord {
            format: RunRecord::FORMAT,
            name: run.run.name.clone(),
            total_steps,
            identity: Identity::new(&run, &["q_proj".into()], "m", "d"),
            binary_sha256: "b".into(),
            build: "1 (a)".into(),
            numerics: None,
            earlier_numerics: Vec::new(),
            measured_sha256: None,
            settings: serde_json::Value::Null,
        }
    }

    fn admitted(there: &RunRecord, here: &RunRecord, resume: Resume) -> Result<bool, Failure> {
        let store = MemoryStore::default();
        there.write(&store).unwrap();
        admit(&store, here, resume).map(|found| found.is_some())
    }

    #[test]
    fn an_empty_directory_admits_anyone() {
        assert!(admit(&MemoryStore::default(), &record(|_| (), 5), Resume::Never).unwrap().is_none());
    }

    #[test]
    fn what_shapes_no_bit_and_more_steps_may_change() {
        let there = record(|_| (), 5);
        let here = record(
            |run| {
                run.cluster.workers = 7;
                run.cluster.threads = 3;
                run.checkpoint.every = 9;
                run.train.activation_checkpointing = true;
            },
            8,
        );
        assert!(admitted(&there, &here, Resume::Auto).unwrap());
        let fewer = admitted(&there, &record(|_| (), 4), Resume::Auto).unwrap_err();
        assert!(fewer.message.contains("5 steps"), "{fewer}");
    }

    #[test]
    fn every_difference_is_named() {
        let here = record(
            |run| {
                run.run.seed = 1;
                run.lora.rank = 3;
            },
            5,
        );
        let failure = admitted(&record(|_| (), 5), &here, Resume::Auto).unwrap_err();
        assert_eq!(failure.code, ErrorCode::CheckpointMismatch);
        assert!(failure.message.contains("lora.rank (16 there, 3 here), run.seed (42 there, 1 here)"), "{failure}");
    }

    /// A hash says nothing to a user, so the message names settings or files.
    #[test]
    fn behind_a_hash_the_settings_are_named_or_the_files() {
        let with = |model: &str, data: &str, change: fn(&mut RunFile)| {
            let mut run = RunFile::default();
            change(&mut run);
            RunRecord {
                identity: Identity::new(&run, &["q_proj".into()], model, data),
                settings: ballast_common::json::value(&run),
                ..record(change, 5)
            }
        };
        let there = with("m", "d", |_| ());
        let differences = |here: RunRecord| there.differences(&here).join(", ");
        let limited = |run: &mut RunFile| (run.data.limit, run.data.cache_dir) = (Some(7), Some("c".into()));
        assert_eq!(differences(with("m", "other", limited)), "data.limit (not set there, 7 here)");
        assert_eq!(differences(with("m", "other", |_| ())), "the rows of data.train, which have changed");
        // A different tokenizer changes the prepared data too.
        let of_another = |run: &mut RunFile| run.model.source = "b".into();
        assert_eq!(differences(with("other", "other", of_another)), "model.source ( there, b here)");
        assert_eq!(differences(with("other", "other", |_| ())), "the files of model.source, which have changed");
    }

    #[test]
    fn another_run_and_a_forbidden_resume_are_refused() {
        let there = record(|_| (), 5);
        let renamed = record(|run| run.run.name = "b".into(), 5);
        assert_eq!(admitted(&there, &renamed, Resume::Auto).unwrap_err().code, ErrorCode::RunDirectoryInUse);
        assert_eq!(admitted(&there, &there, Resume::Never).unwrap_err().code, ErrorCode::RunDirectoryInUse);
        let store = MemoryStore::default();
        store.put(RUN_FILE, b"not json").unwrap();
        assert_eq!(admit(&store, &there, Resume::Auto).unwrap_err().code, ErrorCode::CheckpointMismatch);
    }

    #[test]
    fn each_build_is_held_to_the_arithmetic_that_it_began_with() {
        let of = |build: &str, arithmetic: &str| {
            let wire = NumericsFingerprint { arithmetic: arithmetic.into(), ..NumericsFingerprint::default() };
            Numerics::new(wire, build)
        };
        let by = |build: &str, numerics| RunRecord { build: build.into(), numerics, ..record(|_| (), 5) };
        let mut second = by("2", None);
        second.continue_from(by("1", Some(of("1", "avx2"))));
        assert_eq!((second.numerics.clone(), &*second.earlier_numerics), (None, &[of("1", "avx2")][..]));
        let mut killed_early = by("2", None);
        killed_early.continue_from(second.clone());
        assert_eq!(killed_early.earlier_numerics, second.earlier_numerics);
        second.numerics = Some(of("2", "avx512"));
        let mut first = by("1", None);
        first.continue_from(second);
        assert_eq!((first.numerics, &*first.earlier_numerics), (Some(of("1", "avx2")), &[of("2", "avx512")][..]));
    }

    #[test]
    fn the_recipe_knows_the_steps_only_where_they_matter() {
        let (short, long) = (record(|_| (), 5), record(|_| (), 8));
        assert_eq!(short.recipe(false), long.recipe(false));
        assert_ne!(short.recipe(true), long.recipe(true));
        assert_ne!(short.recipe(false), record(|run| run.run.seed = 1, 5).recipe(false));
    }
}
