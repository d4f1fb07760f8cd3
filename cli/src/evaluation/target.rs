//! Determines base model, adapter and chat template from the argument of `ballast evaluate`.

use crate::failure::coded;
use crate::report_file;
use crate::screen::Screen;
use crate::{bars, downloads, unstarted};
use ballast_basemodel::{BaseModel, ModelSource};
use ballast_proto::{ErrorCode, Failure};
use ballast_runfile::{Data, RunFile, Safety};
use ballast_storage::checkpoint::{
    ADAPTER_CONFIG, ADAPTER_MODEL, LocalStore, RUN_FILE, RunRecord, newest_directory, sha256_hex,
};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};

/// A model to evaluate.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Target {
    /// The base model, as a run file names it.
    pub(crate) model: String,
    /// Branch, tag or commit of a hub model.
    pub(crate) revision: Option<String>,
    /// The directory of the adapter, if there is one.
    pub(crate) adapter: Option<PathBuf>,
    /// System prompt and chat template, of the run if there is one.
    pub(crate) data: Data,
    /// The prompts of the run, if there is one.
    pub(crate) safety: Safety,
}

/// The base model in PEFT's configuration.
#[derive(Deserialize)]
struct BaseOf {
    base_model_name_or_path: Option<String>,
    revision: Option<String>,
}

impl Target {
    /// Finds the model that `named` stands for. `model` replaces the base model that the adapter names.
    pub(crate) fn find(named: &str, model: Option<&str>) -> anyhow::Result<Self> {
        let path = Path::new(named);
        let mut target = if path.join(RUN_FILE).is_file() {
            let adapter = Some(adapter_of_run(path)?);
            Self { adapter, ..Self::of_run(path)? }
        } else if path.join(ADAPTER_CONFIG).is_file() {
            Self::of_adapter(path, model)?
        } else if let Some(message) = unstarted::explain(path) {
            return Err(Failure::new(ErrorCode::ModelNotFound, message).into());
        } else if !named.starts_with("hf:") && !path.exists() {
            let message =
                format!("there is no run, adapter or model at {named}; a model on the hub is written hf:org/name");
            return Err(Failure::new(ErrorCode::ModelNotFound, message).into());
        } else {
            Self {
                model: named.to_owned(),
                revision: None,
                adapter: None,
                data: Data::default(),
                safety: Safety::default(),
            }
        };
        if let Some(model) = model {
            (target.model, target.revision) = (model.to_owned(), None);
        }
        Ok(target)
    }

    /// The base model and the adapter, for a report.
    pub(crate) fn subject(&self, model: &BaseModel) -> anyhow::Result<Map<String, Value>> {
        let mut subject = Map::new();
        let mut say = |what: &str, value: Value| drop(subject.insert(what.to_owned(), value));
        say("base model", self.model.as_str().into());
        say("SHA-256 of the base model", model.sha256().map_err(coded)?.into());
        if let Some((adapter, [weights, configuration])) = self.adapter.as_ref().zip(self.adapter_sha256()?) {
            say("adapter", adapter.display().to_string().into());
            say("SHA-256 of the adapter", weights.into());
            say("SHA-256 of its configuration", configuration.into());
        }
        Ok(subject)
    }

    /// SHA-256 of the adapter's weights and of its configuration, which says how strong it is.
    pub(crate) fn adapter_sha256(&self) -> Result<Option<[String; 2]>, Failure> {
        let Some(directory) = &self.adapter else { return Ok(None) };
        let hash = |name: &str| {
            let file = directory.join(name);
            let unusable = |error| Failure::new(ErrorCode::AdapterUnusable, format!("{}: {error}", file.display()));
            std::fs::read(&file).map(|bytes| sha256_hex(&bytes)).map_err(unusable)
        };
        Ok(Some([hash(ADAPTER_MODEL)?, hash(ADAPTER_CONFIG)?]))
    }

    /// Whether each of its models is tuned: the base model, and the tuned one if there is an adapter.
    pub(crate) fn models(&self) -> &'static [bool] {
        if self.adapter.is_some() { &[false, true] } else { &[false] }
    }

    /// Reads base model and chat template from the record of a run.
    fn of_run(directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join(RUN_FILE);
        let unreadable =
            |reason: String| Failure::new(ErrorCode::ReportUnreadable, format!("{}: {reason}", path.display()));
        let text = std::fs::read(&path).map_err(|error| unreadable(error.to_string()))?;
        let record: RunRecord = serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?;
        let run: RunFile = serde_json::from_value(record.settings).map_err(|error| unreadable(error.to_string()))?;
        Ok(Self {
            model: run.model.source,
            revision: run.model.revision,
            adapter: None,
            data: run.data,
            safety: run.safety,
        })
    }

    /// Reads an adapter directory. Settings are from the run that contains it, or else from its PEFT configuration.
    fn of_adapter(directory: &Path, model: Option<&str>) -> anyhow::Result<Self> {
        let adapter = Some(directory.to_owned());
        let run = directory.canonicalize().ok();
        let run =
            run.iter().flat_map(|path| path.ancestors().skip(1).take(2)).find(|path| path.join(RUN_FILE).is_file());
        if let Some(run) = run {
            return Ok(Self { adapter, ..Self::of_run(run)? });
        }
        let path = directory.join(ADAPTER_CONFIG);
        let unusable =
            |reason: String| Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", path.display()));
        let text = std::fs::read(&path).map_err(|error| unusable(error.to_string()))?;
        let base: BaseOf = serde_json::from_slice(&text).map_err(|error| unusable(error.to_string()))?;
        let named = base.base_model_name_or_path.filter(|name| !name.is_empty());
        let Some(named) = named.or_else(|| model.map(str::to_owned)) else {
            return Err(unusable("it does not name its base model: add --model".to_owned()).into());
        };
        let model = if Path::new(&named).exists() { named } else { format!("hf:{named}") };
        Ok(Self { model, revision: base.revision, adapter, data: Data::default(), safety: Safety::default() })
    }
}

/// Opens a model, and downloads it if necessary.
pub(crate) fn open_model(named: &str, revision: Option<&str>, screen: &Screen) -> anyhow::Result<BaseModel> {
    let spinner = bars::spinner(screen, format!("opening {named}"));
    let source = ModelSource::parse(named, revision).map_err(coded)?;
    let (every, tell) = downloads::watch(screen, &spinner);
    let model = source.fetch_watched(every, tell).map_err(coded);
    spinner.finish_and_clear();
    model
}

/// The directory of the adapter that `named` stands for: a run, a checkpoint, or the directory itself.
pub(crate) fn adapter_directory(named: &Path) -> anyhow::Result<PathBuf> {
    if named.join(RUN_FILE).is_file() {
        adapter_of_run(named)
    } else if named.join(ADAPTER_CONFIG).is_file() {
        Ok(named.to_owned())
    } else {
        let message = format!("{} is no run and holds no {ADAPTER_CONFIG}", named.display());
        Err(Failure::new(ErrorCode::AdapterUnusable, message).into())
    }
}

/// The final adapter of a run, or the newest checkpoint.
fn adapter_of_run(directory: &Path) -> anyhow::Result<PathBuf> {
    let adapter = directory.join("adapter");
    if adapter.join(ADAPTER_CONFIG).is_file() {
        return Ok(adapter);
    }
    // The newest checkpoint may be the one for which the run ended.
    if report_file::read(directory)
        .is_ok_and(|report| report.error_code.as_deref() == Some(ErrorCode::SafetyFloor.as_str()))
    {
        let message = format!(
            "{} has no result, because the model refused too little: name a checkpoint to evaluate it all the same",
            directory.display()
        );
        return Err(Failure::new(ErrorCode::SafetyFloor, message).into());
    }
    let newest = LocalStore::open(directory).and_then(|store| newest_directory(&store)).map_err(Failure::from)?;
    let newest = newest.ok_or_else(|| {
        let message = format!("{} holds no adapter and no checkpoint yet", directory.display());
        Failure::new(ErrorCode::ReportUnreadable, message)
    })?;
    Ok(directory.join(newest))
}
