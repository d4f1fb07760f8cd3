//! Determines base model, adapter and chat template from what a user names: a run, an adapter or a model.

use crate::run_directory::{TrainedWith, adapter_with_warning, unstarted};
use crate::{Downloads, Reporter};
use ballast_basemodel::{BaseModel, ModelSource};
use ballast_common::{ErrorCode, Failure};
use ballast_runfile::{Data, Safety};
use ballast_storage::checkpoint::{ADAPTER_CONFIG, ADAPTER_MODEL, RUN_FILE, sha256_hex};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// A model to evaluate.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// The base model, as a run file names it.
    pub model: String,
    /// Branch, tag or commit of a hub model.
    pub revision: Option<String>,
    /// The directory of the adapter, if there is one.
    pub adapter: Option<PathBuf>,
    /// System prompt and chat template, of the run if there is one.
    pub data: Data,
    /// The prompts of the run, if there is one.
    pub safety: Safety,
}

/// The base model in PEFT's configuration.
#[derive(Deserialize)]
struct BaseOf {
    base_model_name_or_path: Option<String>,
    revision: Option<String>,
}

impl Target {
    /// Finds the model that `named` stands for. `model` replaces the base model that the adapter names.
    pub fn find(named: &str, model: Option<&str>, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let path = Path::new(named);
        if path.join(RUN_FILE).is_file() || path.join(ADAPTER_CONFIG).is_file() {
            return Self::of_adapter(&adapter_with_warning(path, reporter)?, model);
        }
        if let Some(message) = unstarted::explain(path) {
            return Err(Failure::new(ErrorCode::ModelNotFound, message));
        }
        if !named.starts_with("hf:") && !path.exists() {
            let message =
                format!("there is no run, adapter or model at {named}; a model on the hub is written hf:org/name");
            return Err(Failure::new(ErrorCode::ModelNotFound, message));
        }
        if model.is_some() {
            let message = format!(
                "--model names the base model of an adapter, and {named} is a whole model: to compare two models, evaluate \
                 each and use `ballast compare`"
            );
            return Err(Failure::new(ErrorCode::Usage, message));
        }
        Ok(Self::new(TrainedWith { model: named.to_owned(), ..TrainedWith::default() }, None))
    }

    /// The adapter in a directory. Settings are those of its run, or else from its PEFT configuration.
    pub fn of_adapter(directory: &Path, model: Option<&str>) -> Result<Self, Failure> {
        let settings = match (TrainedWith::find(directory)?, model) {
            (known, Some(model)) => {
                TrainedWith { model: model.to_owned(), revision: None, ..known.unwrap_or_default() }
            }
            (Some(known), None) => known,
            (None, None) => named_by_peft(directory)?,
        };
        Ok(Self::new(settings, Some(directory.to_owned())))
    }

    fn new(TrainedWith { model, revision, data, safety, .. }: TrainedWith, adapter: Option<PathBuf>) -> Self {
        Self { model, revision, adapter, data, safety }
    }

    /// SHA-256 of the adapter's weights and of its configuration, which says how strong it is.
    pub fn adapter_sha256(&self) -> Result<Option<[String; 2]>, Failure> {
        let Some(directory) = &self.adapter else { return Ok(None) };
        let hash = |name: &str| {
            let file = directory.join(name);
            let unusable = |error| Failure::new(ErrorCode::AdapterUnusable, format!("{}: {error}", file.display()));
            std::fs::read(&file).map(|bytes| sha256_hex(&bytes)).map_err(unusable)
        };
        Ok(Some([hash(ADAPTER_MODEL)?, hash(ADAPTER_CONFIG)?]))
    }

    /// Whether each of its models is tuned: the base model, and the tuned one if there is an adapter.
    pub fn models(&self) -> &'static [bool] {
        if self.adapter.is_some() { &[false, true] } else { &[false] }
    }
}

/// The base model that the PEFT configuration in a directory names.
fn named_by_peft(directory: &Path) -> Result<TrainedWith, Failure> {
    let path = directory.join(ADAPTER_CONFIG);
    let unusable = |reason: String| Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", path.display()));
    let text = std::fs::read(&path).map_err(|error| unusable(error.to_string()))?;
    let base: BaseOf = serde_json::from_slice(&text).map_err(|error| unusable(error.to_string()))?;
    let named = base.base_model_name_or_path.filter(|name| !name.is_empty());
    let named = named.ok_or_else(|| unusable("it does not name its base model: add --model".to_owned()))?;
    let model = if Path::new(&named).exists() { named } else { format!("hf:{named}") };
    Ok(TrainedWith { model, revision: base.revision, ..TrainedWith::default() })
}

/// Opens a model, and downloads it if necessary.
pub fn open_model(named: &str, revision: Option<&str>, reporter: &dyn Reporter) -> Result<BaseModel, Failure> {
    let activity = reporter.begin(&format!("opening {named}"));
    let source = ModelSource::parse(named, revision)?;
    let Downloads { every, watch } = activity.downloads();
    Ok(source.fetch_watched(every, watch)?)
}
