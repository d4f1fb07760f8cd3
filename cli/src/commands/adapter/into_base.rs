//! `ballast adapter into-base`

use super::model_files::{Files, template_of_run, unreadable, with_licences};
use super::read;
use crate::args::{IntoBaseArgs, LogFormat, WeightType};
use crate::failure::coded;
use crate::screen::{self, Screen, bars};
use ballast_adapter::OutDirectory;
use ballast_adapter::{Dtype, Merged, SHARD_BYTES, write_merged};
use ballast_basemodel::BaseModel;
use ballast_common::{Failure, counted, json};
use ballast_launch::{Target, open_model};
use serde_json::{Map, Value};
use std::path::Path;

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

pub(super) fn run(args: &IntoBaseArgs, screen: &Screen) -> anyhow::Result<()> {
    let directory = OutDirectory::create(&args.to.out)?;
    let (saved, source) = read(&args.adapter, screen)?;
    let target = Target::of_adapter(&source, args.model.as_deref())?;
    let model = open_model(&target.model, target.revision.as_deref(), screen)?;
    let delta = saved.delta.on(&model)?;
    let mut files = files(&model)?;
    if let Some(source) = template_of_run(&target.data, &model)? {
        set_template(&mut files, source)?;
    }

    let dtype = args.dtype.map(|dtype| match dtype {
        WeightType::F32 => Dtype::F32,
        WeightType::Bf16 => Dtype::BF16,
    });
    let bar = bars::bar(screen, "tensors", model.tensor_names().len() as u64);
    let merged = write_merged(&model, &delta, dtype, SHARD_BYTES, directory.partial(), &|| bar.inc(1));
    bar.finish_and_clear();
    let merged = merged?;
    edit(&mut files, CONFIG, |config| set_dtype(config, merged.dtype))?;
    for (name, bytes) in &files {
        directory.put(name, bytes)?;
    }
    let out = directory.finish(CONFIG)?;
    match screen.format() {
        LogFormat::Json => {
            screen.json(&serde_json::json!({"event": "model_written", "model": out, "bytes": merged.bytes}));
        }
        LogFormat::Text => screen::print(&told(&out, &merged))?,
    }
    Ok(())
}

fn told(out: &Path, merged: &Merged) -> String {
    let (files, megabytes) = (counted(merged.files as u64, "file"), merged.bytes as f64 / 1e6);
    format!("model       {}\nweights     {megabytes:.1} MB in {files}, {}\n", out.display(), type_name(merged.dtype))
}

/// The files of the model beside its weights.
fn files(model: &BaseModel) -> anyhow::Result<Files> {
    // Without a tokenizer, the model would be of no use.
    model.tokenizer().map_err(coded)?;
    match model.transformers_files().map_err(coded)? {
        Some(made) => Ok(made.into_iter().map(|(name, bytes)| (name.to_owned(), bytes)).collect()),
        None => Ok(with_licences(model, &COPIED)?),
    }
}

/// Replaces the model's own chat template by the one that its run file selected.
fn set_template(files: &mut Files, source: String) -> anyhow::Result<()> {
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

fn type_name(dtype: Dtype) -> &'static str {
    match dtype {
        Dtype::BF16 => "bfloat16",
        Dtype::F16 => "float16",
        _ => "float32",
    }
}
