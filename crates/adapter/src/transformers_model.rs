//! Writes the whole directory of a merged model, for transformers.

use crate::merged_model::{Merged, SHARD_BYTES, write_merged};
use crate::model_files::{Files, unreadable, with_licences};
use crate::{Delta, OutDirectory, Progress};
use ballast_basemodel::BaseModel;
use ballast_common::{Failure, json};
use safetensors::Dtype;
use serde_json::{Map, Value};

const CONFIG: &str = "config.json";
const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
const TEMPLATE: &str = "chat_template.jinja";

/// Files that are copied if the base model has them, beside licences.
const COPIED: [&str; 13] = [
    CONFIG,
    "generation_config.json",
    "tokenizer.json",
    TOKENIZER_CONFIG,
    TEMPLATE,
    "special_tokens_map.json",
    "added_tokens.json",
    "vocab.json",
    "merges.txt",
    "tokenizer.model",
    "chat_template.json",
    "preprocessor_config.json",
    "processor_config.json",
];

/// Writes weights, configuration, tokenizer and licences. Weights have the type `dtype`, or else that of the base model's.
/// `template` replaces the model's own chat template.
///
/// # Errors
/// When the adapter changes nothing in the model, the model cannot be read, or the directory cannot be written.
pub fn write_model(
    model: &BaseModel,
    delta: &Delta,
    dtype: Option<Dtype>,
    template: Option<String>,
    directory: OutDirectory,
    progress: Progress<'_>,
) -> Result<Merged, Failure> {
    let mut files = files(model)?;
    if let Some(source) = template {
        set_template(&mut files, source)?;
    }
    let tensors = model.tensor_names().len();
    let merged = write_merged(model, delta, dtype, SHARD_BYTES, directory.partial(), &|| progress(tensors))?;
    edit(&mut files, CONFIG, |config| set_dtype(config, merged.dtype))?;
    for (name, bytes) in &files {
        directory.put(name, bytes)?;
    }
    directory.finish(CONFIG)?;
    Ok(merged)
}

/// The files of the model beside its weights.
fn files(model: &BaseModel) -> Result<Files, Failure> {
    // Without a tokenizer, the model would be of no use.
    model.tokenizer()?;
    match model.transformers_files()? {
        Some(made) => Ok(made.into_iter().map(|(name, bytes)| (name.to_owned(), bytes)).collect()),
        None => with_licences(model, &COPIED),
    }
}

/// Replaces the model's own chat template by the one that its run file selected.
fn set_template(files: &mut Files, source: String) -> Result<(), Failure> {
    // Some tools only know the one in the tokenizer's configuration.
    edit(files, TOKENIZER_CONFIG, |config| drop(config.insert("chat_template".to_owned(), source.as_str().into())))?;
    edit(files, "chat_template.json", |config| {
        drop(config.insert("chat_template".to_owned(), source.as_str().into()))
    })?;
    files.insert(TEMPLATE.to_owned(), source.into_bytes());
    Ok(())
}

/// Says of which type the weights are. The parts of a multimodal model may each say it again.
fn set_dtype(config: &mut Map<String, Value>, dtype: Dtype) {
    // transformers 5 writes `dtype`, and reads both.
    const KEYS: [&str; 2] = ["dtype", "torch_dtype"];
    let key = KEYS.into_iter().find(|key| config.contains_key(*key)).unwrap_or(KEYS[1]);
    config.insert(key.to_owned(), type_name(dtype).into());
    let parts =
        config.iter_mut().filter(|(key, _)| key.ends_with("_config")).filter_map(|(_, part)| part.as_object_mut());
    parts.filter(|part| KEYS.iter().any(|key| part.contains_key(*key))).for_each(|part| set_dtype(part, dtype));
}

/// Changes a JSON file, if it is there.
fn edit(files: &mut Files, name: &str, change: impl FnOnce(&mut Map<String, Value>)) -> Result<(), Failure> {
    if let Some(bytes) = files.get_mut(name) {
        let mut object = serde_json::from_slice(bytes).map_err(|error| unreadable(name, &error))?;
        change(&mut object);
        *bytes = json::file(&object);
    }
    Ok(())
}

/// What transformers calls a type of weights.
#[must_use]
pub fn type_name(dtype: Dtype) -> &'static str {
    match dtype {
        Dtype::BF16 => "bfloat16",
        Dtype::F16 => "float16",
        _ => "float32",
    }
}
