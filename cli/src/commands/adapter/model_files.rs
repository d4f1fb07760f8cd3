//! What a merged model takes from its base model and its run, beside weights.

use crate::failure::coded;
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_data::{ModelText, choose_template};
use ballast_runfile::Data;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;

/// Beginnings of the names of files that a changed model must come with, too.
const LICENCES: [&str; 4] = ["LICENSE", "LICENCE", "NOTICE", "USE_POLICY"];

/// Content by name.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// The licences in the model's directory, and those of the wanted files that are there.
pub(super) fn with_licences(model: &BaseModel, wanted: &[&str]) -> Result<Files, Failure> {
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

/// The chat template that a run file selected, unless it is the model's own.
pub(super) fn template_of_run(data: &Data, model: &BaseModel) -> anyhow::Result<Option<String>> {
    if data.template == Data::default().template {
        return Ok(None);
    }
    let text = ModelText::of(model).map_err(coded)?;
    let template = choose_template(data, &text).map_err(coded)?;
    let ids = |special| text.tokenizer.encode("a", special).map(|encoding| encoding.get_ids().first().copied()).ok();
    // Other tools expect a template to write the beginning-of-sequence token itself.
    let lacks_begin = template.tokenizer_adds_bos && !template.source.contains("bos_token") && ids(true) != ids(false);
    let begin = if lacks_begin { "{{- bos_token -}}\n" } else { "" };
    Ok(Some(format!("{begin}{}", template.source)))
}

pub(super) fn unreadable(file: impl Display, error: &dyn Display) -> Failure {
    Failure::new(ErrorCode::ModelMalformed, format!("{file}: {error}"))
}
