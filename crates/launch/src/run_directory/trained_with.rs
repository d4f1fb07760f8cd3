//! What is needed to use an adapter as its run did. PEFT's configuration has no place for it.

use ballast_common::{ErrorCode, Failure};
use ballast_runfile::{Data, RunFile, Safety};
use ballast_storage::checkpoint::{RUN_FILE, RunRecord};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::path::Path;

/// Settings of the run that trained an adapter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrainedWith {
    /// The base model, as a run file names it.
    pub model: String,
    /// Branch, tag or commit of a hub model.
    pub revision: Option<String>,
    /// SHA-256 of the files of the base model, if it is known.
    pub model_sha256: Option<String>,
    /// System prompt and chat template.
    pub data: Data,
    /// The prompts that the run was measured with, and those that it replayed.
    pub safety: Safety,
}

impl TrainedWith {
    /// The file that has them in the directory of an adapter that was made from another one.
    pub const FILE: &str = "trained_with.json";

    /// The settings of the adapter in a directory: from its own file, or from the run that contains it.
    pub fn find(adapter: &Path) -> Result<Option<Self>, Failure> {
        let own = adapter.join(Self::FILE);
        if own.is_file() {
            return read(&own).map(Some);
        }
        let adapter = adapter.canonicalize().unwrap_or_default();
        let run = adapter.ancestors().skip(1).take(2).find(|path| path.join(RUN_FILE).is_file());
        run.map(Self::of_run).transpose()
    }

    fn of_run(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(RUN_FILE);
        let record: RunRecord = read(&path)?;
        let model_sha256 = Some(record.identity.model_sha256().to_owned());
        let RunFile { model, data, safety, .. } =
            serde_json::from_value(record.settings).map_err(|error| unreadable(&path, &error))?;
        let data = Data { train: Default::default(), ..data };
        Ok(Self { model: model.source, revision: model.revision, model_sha256, data, safety })
    }

    /// Whether the adapter is known to be trained on other files than those with this hash.
    pub fn is_of_other_model(&self, sha256: &str) -> bool {
        self.model_sha256.as_deref().is_some_and(|known| known != sha256)
    }

    /// Whether both render prompts in the same way.
    pub fn renders_as(&self, other: &Self) -> bool {
        let (one, other) = (&self.data, &other.data);
        (&one.system, &one.template, &one.template_args) == (&other.system, &other.template, &other.template_args)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let text = std::fs::read(path).map_err(|error| unreadable(path, &error))?;
    serde_json::from_slice(&text).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, reason: &dyn Display) -> Failure {
    Failure::new(ErrorCode::ReportUnreadable, format!("{}: {reason}", path.display()))
}
