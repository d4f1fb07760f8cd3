//! What a merged model takes from its base model, other than weights.

use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;

/// Beginnings of the names of files that a changed model must come with, too.
const LICENCES: [&str; 4] = ["LICENSE", "LICENCE", "NOTICE", "USE_POLICY"];

/// Content by name.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// The licences in the model's directory, and those of the wanted files that are there.
pub(crate) fn with_licences(model: &BaseModel, wanted: &[&str]) -> Result<Files, Failure> {
    let Some(base) = model.directory() else { return Ok(Files::new()) };
    let entries = fs::read_dir(base).map_err(|error| unreadable(base.display(), &error))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let is_licence = |name: &str| LICENCES.iter().any(|start| name.to_uppercase().starts_with(start));
    let names = names.filter(|name| (wanted.contains(&name.as_str()) || is_licence(name)) && base.join(name).is_file());
    let files = names.map(|name| {
        let path = base.join(&name);
        let bytes = fs::read(&path).map_err(|error| unreadable(path.display(), &error))?;
        Ok((name, bytes))
    });
    files.collect()
}

pub(crate) fn unreadable(file: impl Display, error: &dyn Display) -> Failure {
    Failure::new(ErrorCode::ModelMalformed, format!("{file}: {error}"))
}
