//! Merges all settings into one [`RunFile`].

use super::dataset::Dataset;
use super::error::ConfigError;
use super::kind::Kind;
use super::layers::{self, Origin, Setting};
use super::sections::RunFile;
use super::words::{LookAheadMode, Objective};
use super::{keys, rules};
use config::Config;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Value;

/// A complete run file with the origin of each value.
#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    /// The values. `run.name` and `run.dir` are set; paths are absolute or relative to the working directory.
    pub run: RunFile,
    /// Origin of every value that is not the default.
    pub origins: BTreeMap<&'static str, Origin>,
    /// The run file.
    pub path: PathBuf,
}

impl Resolved {
    /// Origin of the value of `key`.
    #[must_use]
    pub fn origin(&self, key: &str) -> &Origin {
        self.origins.get(key).unwrap_or(&Origin::Default)
    }
}

/// Reads and validates a run file.
///
/// `overrides` are the pairs of `--set section.key=value`; `env` are the environment variables that set keys
/// ([`layers::environment`]). Defaults are overridden by the file, the file by the environment, and the environment by
/// `--set`. Paths in the file are relative to the file's directory, all other paths to the working directory.
///
/// # Errors
/// The first error, in the order of the sources; contradictions come last.
pub fn load(path: &Path, overrides: &[(String, String)], env: &[(String, String)]) -> Result<Resolved, ConfigError> {
    let text = layers::read(path)?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let mut file = layers::from_file(path, &text)?;
    file.iter_mut().for_each(|setting| resolve_paths(setting, directory));
    let settings = [file, layers::from_environment(env)?, layers::from_overrides(overrides)?].concat();
    settings.iter().try_for_each(check_datasets)?;
    let origins = settings.iter().map(|setting| (setting.key.name, setting.origin.clone())).collect();
    require(path, &origins)?;
    // This cannot fail, because every value has been checked; a test compares the checks with the types.
    let mut run = merge(settings)
        .map_err(|error| ConfigError::Unreadable { path: path.to_owned(), reason: error.to_string() })?;
    name_run(&mut run, path)?;
    locate_model(&mut run);
    locate_template(&mut run);
    // A prefix before the answer would take the place of the first tokens, which constrained SFT protects. DPO allows no LookAhead.
    if run.train.objective != Objective::Sft && !origins.contains_key("lookahead.mode") {
        run.lookahead.mode = LookAheadMode::Off;
    }
    let resolved = Resolved { run, origins, path: path.to_owned() };
    rules::check(&resolved)?;
    Ok(resolved)
}

/// Lays the settings over the defaults, later ones over earlier ones. They are overrides to `config`, not sources: it
/// merges the tables of sources, and a later `data.template_args` must replace an earlier one.
fn merge(settings: Vec<Setting>) -> Result<RunFile, config::ConfigError> {
    let builder = settings.into_iter().try_fold(Config::builder(), |builder, Setting { key, value, .. }| {
        let value = config::Value::deserialize(value).map_err(|error| config::ConfigError::Foreign(error.into()))?;
        builder.set_override(key.name, value)
    });
    let mut run: RunFile = builder?.build()?.try_deserialize()?;
    // `config` orders tables at random, and a template may print one.
    run.data.template_args.sort_keys();
    run.data.template_args.values_mut().for_each(serde_json::Value::sort_all_objects);
    Ok(run)
}

/// Checks the names of data sets on the hub. Earlier it is not known which sources are local paths.
fn check_datasets(setting: &Setting) -> Result<(), ConfigError> {
    let Setting { key, value, origin } = setting;
    if !matches!(key.kind, Kind::Rows | Kind::ManyRows) {
        return Ok(());
    }
    let names = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().filter_map(Value::as_str);
    match names.filter(|name| Dataset::is_meant_by(Path::new(name))).find_map(|name| Dataset::parse(name).err()) {
        None => Ok(()),
        Some(problem) => Err(ConfigError::BadValue {
            key: key.name,
            value: layers::shown(value),
            origin: origin.clone(),
            problem,
            allowed: key.kind.allowed(),
        }),
    }
}

/// Checks that all required keys are set.
fn require(path: &Path, origins: &BTreeMap<&'static str, Origin>) -> Result<(), ConfigError> {
    for name in ["model.source", "data.train"] {
        if !origins.contains_key(name) {
            let allowed = keys::find(name).map(|key| key.kind.allowed()).unwrap_or_default();
            return Err(ConfigError::Missing { key: name, path: path.to_owned(), allowed });
        }
    }
    Ok(())
}

/// Derives `run.name` from the file name and `run.dir` from `run.name` when they are not set.
fn name_run(run: &mut RunFile, path: &Path) -> Result<(), ConfigError> {
    if run.run.name.is_empty() {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if Kind::Name.check(&Value::String(stem.clone())).is_err() {
            return Err(ConfigError::BadValue {
                key: "run.name",
                value: layers::shown(&Value::String(stem)),
                origin: Origin::Default,
                problem: "is the name of the run file and cannot name the run: set run.name".into(),
                allowed: Kind::Name.allowed(),
            });
        }
        run.run.name = stem;
    }
    if run.run.dir.as_os_str().is_empty() {
        run.run.dir = Path::new("runs").join(&run.run.name);
    }
    Ok(())
}

/// Makes the model's path absolute, because workers with another working directory need it too.
fn locate_model(run: &mut RunFile) {
    if !run.model.source.starts_with("hf:")
        && let Ok(path) = std::path::absolute(&run.model.source)
    {
        run.model.source = path.to_string_lossy().into_owned();
    }
}

/// Makes the path of a template absolute, because evaluations of the run start in any directory.
fn locate_template(run: &mut RunFile) {
    if run.data.template.contains(['/', '.'])
        && let Ok(path) = std::path::absolute(&run.data.template)
    {
        run.data.template = path.to_string_lossy().into_owned();
    }
}

/// Whether a source of rows is on the hub. If a local path of that name exists, it takes precedence.
fn is_on_hub(text: &str, directory: &Path) -> bool {
    text.starts_with("hf:") && !directory.join(text).exists()
}

/// Resolves the paths of a setting relative to `directory`.
fn resolve_paths(setting: &mut Setting, directory: &Path) {
    let join = |text: &mut String| *text = directory.join(&*text).to_string_lossy().into_owned();
    match (setting.key.kind, &mut setting.value) {
        (Kind::Path, Value::String(text)) => join(text),
        (Kind::Model, Value::String(text)) if !text.starts_with("hf:") => join(text),
        (Kind::Rows | Kind::ManyRows, Value::String(text)) if !is_on_hub(text, directory) => join(text),
        (Kind::Judge, Value::String(text)) if !text.starts_with("hf:") && !text.contains("://") => join(text),
        // A built-in template is a plain word; anything with `/` or `.` is a path.
        (Kind::Template, Value::String(text)) if text.contains(['/', '.']) => join(text),
        (Kind::ManyRows, Value::Array(items)) => {
            for item in items {
                if let Value::String(text) = item
                    && !is_on_hub(text, directory)
                {
                    join(text);
                }
            }
        }
        _ => {}
    }
}
