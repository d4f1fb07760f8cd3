//! Prepares the data of a run, or loads it from the cache.

use super::cache;
use super::codec::{FORMAT_VERSION, Header, Stored};
use super::collect::Collector;
use super::error::DataError;
use super::lookahead;
use super::pipeline::{Heldout, Pipeline};
use super::prepared::{
    HeldoutPrompt, MANIFEST_FILE, MANIFEST_KIND, Manifest, PreparedSet, ROWS_FILE, samples_sha256, training_sha256,
};
use super::source::{
    Accept, BadRows, Findings, Inputs, Purpose, ROWS_WERE, SAMPLES_WERE, SourceSettings, Warnings, ending, read,
};
use super::template::{ChatTemplate, TemplateSource};
use super::tokenize::{Encoder, Sample};
use ballast_basemodel::{BaseModel, SpecialTokens};
use ballast_common::Coded;
use ballast_hub::Hub;
use ballast_runfile::text_file;
use ballast_runfile::{Data, LookAhead, LookAheadMode, RunFile};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokenizers::Tokenizer;

/// Progress of a preparation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrepareProgress {
    /// The prepared set was found in the cache.
    Cached,
    /// Number of training rows done.
    Rows(u64),
}

/// The parts of a base model that determine how text becomes tokens.
pub struct ModelText {
    /// Its tokenizer.
    pub tokenizer: Arc<Tokenizer>,
    /// Its own chat template, if it has one.
    pub chat_template: Option<TemplateSource>,
    /// Special tokens for templates that use them.
    pub special_tokens: SpecialTokens,
    /// Tokens that end an answer, ascending.
    pub stop_ids: Vec<u32>,
    /// Number of rows in its embedding table.
    pub vocab_size: usize,
    /// Maximum length of a sequence.
    pub max_positions: usize,
}

impl ModelText {
    /// Loads these parts from a base model.
    ///
    /// # Errors
    /// [`DataError::Model`] when the tokenizer cannot be loaded.
    pub fn of(model: &BaseModel) -> Result<Self, DataError> {
        let failed =
            |error: ballast_basemodel::Error| DataError::Model { code: error.code(), message: error.to_string() };
        let special_tokens = model.special_tokens().clone();
        let chat_template = model.chat_template().map(|source| TemplateSource {
            name: "the base model's chat template".into(),
            source: source.into(),
            bos_token: special_tokens.bos.clone(),
            eos_token: special_tokens.eos.clone(),
            tokenizer_adds_bos: false,
        });
        Ok(Self {
            tokenizer: model.tokenizer().map_err(failed)?,
            chat_template,
            special_tokens,
            stop_ids: model.stop_ids(),
            vocab_size: model.architecture().vocab_size,
            max_positions: model.architecture().max_positions,
        })
    }
}

/// Prepares all data of a run, or loads it from the cache.
///
/// # Errors
/// Any [`DataError`]; then nothing is cached.
pub fn prepare(run: &RunFile, model: &BaseModel, progress: &dyn Fn(PrepareProgress)) -> Result<PreparedSet, DataError> {
    prepare_with(run, &ModelText::of(model)?, progress)
}

/// [`prepare`] with tokenizer and template from any source.
///
/// # Errors
/// As [`prepare`].
pub fn prepare_with(
    run: &RunFile,
    model: &ModelText,
    progress: &dyn Fn(PrepareProgress),
) -> Result<PreparedSet, DataError> {
    prepare_inputs(run, &Inputs::find(run, &|dataset| dataset.fetch(&Hub::from_env()?))?, model, progress)
}

/// [`prepare_with`] for input files that are already known.
///
/// # Errors
/// As [`prepare`].
pub fn prepare_inputs(
    run: &RunFile,
    inputs: &Inputs,
    model: &ModelText,
    progress: &dyn Fn(PrepareProgress),
) -> Result<PreparedSet, DataError> {
    refuse_prepared_rows(run, &inputs.train)?;
    let Rendering { source, template, encoder, max_tokens } = Rendering::new(run, model)?;
    let mut manifest = Manifest {
        kind: MANIFEST_KIND.into(),
        format_version: FORMAT_VERSION,
        key: String::new(),
        lookahead: effective(&run.lookahead),
        tokenizer_sha256: encoder.sha256().into(),
        template_sha256: template_sha256(&source),
        samples_sha256: String::new(),
        stats: Default::default(),
    };
    manifest.key = key(run, inputs, &manifest, max_tokens, model)?;
    let cache = cache::directory(&run.data)?;
    cache::clear_temporary(&cache);
    let cache_file = cache.join(format!("{}.prepared", manifest.key));

    let (mut rebuilt, unused) = (None, source.unused(&run.data.template_args));
    match cache::load(&cache_file) {
        Ok(Some(stored)) => {
            progress(PrepareProgress::Cached);
            let mut set = loaded(stored, cache_file);
            set.warnings.extend(unused);
            return Ok(set);
        }
        Ok(None) => {}
        Err(reason) => {
            let file = cache_file.display();
            rebuilt = Some(format!("the cached prepared set {file} is damaged ({reason}) and was made anew"));
        }
    }
    let pipeline = Pipeline::new(run, template, encoder, max_tokens, text_end(model))?;
    let stored = make(run, inputs, &pipeline, manifest, progress)?;
    cache::store(&cache_file, &stored)?;
    let mut set = loaded(stored, cache_file);
    set.warnings.extend(rebuilt.into_iter().chain(unused));
    Ok(set)
}

/// How rows become the tokens of a model.
struct Rendering {
    source: TemplateSource,
    template: ChatTemplate,
    encoder: Encoder,
    max_tokens: usize,
}

impl Rendering {
    fn new(run: &RunFile, model: &ModelText) -> Result<Self, DataError> {
        let source = choose_template(&run.data, model)?;
        refuse_endless_answers(&source)?;
        let template = ChatTemplate::compile(&source, &run.data.template_args)?;
        let encoder = Encoder::new(&model.tokenizer, model.vocab_size, source.tokenizer_adds_bos, &model.stop_ids)?;
        let max_positions = model.max_positions;
        let max_tokens = run.data.max_tokens.map_or(max_positions, |most| most as usize);
        if max_tokens > max_positions {
            return Err(DataError::MaxTokens { max_tokens, max_positions });
        }
        Ok(Self { source, template, encoder, max_tokens })
    }
}

/// Held-out rows without a run.
#[derive(Clone, Debug, PartialEq)]
pub struct HeldoutRows {
    /// The samples, never rewritten.
    pub samples: Vec<Sample>,
    /// SHA-256 (hex) of the samples.
    pub sha256: String,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

/// Prepares only the held-out rows (`eval.heldout`) of these settings. `named` is what errors call them.
///
/// # Errors
/// Any [`DataError`].
pub fn prepare_heldout(
    run: &RunFile,
    inputs: &Inputs,
    model: &ModelText,
    named: &str,
) -> Result<HeldoutRows, DataError> {
    let Rendering { template, encoder, max_tokens, .. } = Rendering::new(run, model)?;
    let pipeline = Pipeline::new(run, template, encoder, max_tokens, text_end(model))?;
    let files = inputs.heldout.as_deref().unwrap_or_default();
    let Scored { heldout: samples, warnings, .. } = heldout(run, &pipeline, files, named)?;
    Ok(HeldoutRows { sha256: samples_sha256(&samples), samples, warnings })
}

/// The token that ends a plain text: the model's end-of-sequence token, or else one that ends answers.
fn text_end(model: &ModelText) -> Option<u32> {
    let named = model.special_tokens.eos.as_deref().and_then(|eos| model.tokenizer.token_to_id(eos));
    named.or_else(|| model.stop_ids.first().copied())
}

fn loaded(stored: Stored, cache_file: PathBuf) -> PreparedSet {
    let Stored { header: Header { manifest, warnings }, samples, unwanted, heldout, heldout_prompts, rows: _ } = stored;
    let (stats, sha256) = (manifest.stats, manifest.samples_sha256.clone());
    PreparedSet { samples, unwanted, heldout, heldout_prompts, manifest, stats, warnings, sha256, cache_file }
}

fn make(
    run: &RunFile,
    inputs: &Inputs,
    pipeline: &Pipeline<'_>,
    mut manifest: Manifest,
    progress: &dyn Fn(PrepareProgress),
) -> Result<Stored, DataError> {
    let mut collector = Collector::new(run, pipeline, progress)?;
    let mut findings = Findings::default();
    read(&inputs.train, SourceSettings::of(run), Purpose::Answers, &mut findings, &mut |row| collector.add(row))?;
    let training = collector.finish(findings.bad)?;
    let mut warnings = training.warnings;
    warnings.extend(findings.warnings.messages(""));

    let Scored { heldout, mut prompts, warnings: about_heldout } = match &inputs.heldout {
        Some(files) => heldout(run, pipeline, files, "eval.heldout")?,
        None => Scored::default(),
    };
    warnings.extend(about_heldout);
    prompts.truncate(run.eval.samples);
    manifest.samples_sha256 = training_sha256(&training.samples, &training.unwanted);
    manifest.stats = training.stats;
    let header = Header { manifest, warnings };
    Ok(Stored {
        header,
        samples: training.samples,
        unwanted: training.unwanted,
        heldout,
        heldout_prompts: prompts,
        rows: training.rows,
    })
}

/// The prepared held-out rows.
#[derive(Default)]
struct Scored {
    heldout: Vec<Sample>,
    prompts: Vec<HeldoutPrompt>,
    warnings: Vec<String>,
}

fn heldout(run: &RunFile, pipeline: &Pipeline<'_>, files: &[PathBuf], named: &str) -> Result<Scored, DataError> {
    let settings = SourceSettings { limit: run.eval.heldout_limit, accept: Accept::Scored, ..SourceSettings::of(run) };
    let (mut findings, mut refused) = (Findings::default(), BadRows::default());
    let mut scored = Scored::default();
    let (mut row_warnings, mut too_long) = (Warnings::default(), 0_u64);
    read(files, settings, Purpose::Answers, &mut findings, &mut |row| {
        let origin = row.origin.clone();
        let (sample, prompt) = match pipeline.heldout(row)? {
            Ok(Heldout::Scored(sample, prompt)) => (sample, prompt),
            Ok(Heldout::Cut(sample, prompt)) => {
                let what = "cut at data.max_tokens: the end of the answer is not scored";
                row_warnings.add(SAMPLES_WERE, what, &origin);
                (sample, prompt)
            }
            Ok(Heldout::TooLong) => {
                too_long += 1;
                row_warnings.add(SAMPLES_WERE, "longer than data.max_tokens and not scored", &origin);
                return Ok(());
            }
            Ok(Heldout::Excluded) => {
                row_warnings.add(ROWS_WERE, "not scored: all answers are kept out", &origin);
                return Ok(());
            }
            Err(error) => return refused.apply(error, run.data.on_bad_row),
        };
        scored.heldout.push(sample);
        scored.prompts.extend(prompt);
        Ok(())
    })?;
    if scored.heldout.is_empty() {
        let files = listed(files);
        return Err(DataError::Empty(format!("{named}: no row is left to score in {files} ({too_long} too long)")));
    }
    let Findings { mut bad, warnings } = findings;
    scored.warnings.extend(warnings.messages("held-out "));
    bad.count += refused.count;
    bad.first = bad.first.or(refused.first);
    scored.warnings.extend(row_warnings.messages("held-out "));
    scored.warnings.extend(left_out("held-out row", &bad));
    Ok(scored)
}

/// A list of files for messages.
#[must_use]
pub fn listed(files: &[PathBuf]) -> String {
    files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// The warning about malformed rows, if there were any.
pub(super) fn left_out(what: &str, bad: &BadRows) -> Option<String> {
    let first = bad.first.as_ref()?;
    Some(match bad.count {
        1 => format!("1 malformed {what} was left out (data.on_bad_row = \"skip\"): {first}"),
        count => format!("{count} malformed {what}s were left out (data.on_bad_row = \"skip\"); the first: {first}"),
    })
}

/// The settings, with `mode = "off"` if they change no rows.
fn effective(settings: &LookAhead) -> LookAhead {
    let mode = if lookahead::is_on(settings) { settings.mode } else { LookAheadMode::Off };
    LookAhead { mode, ..settings.clone() }
}

/// The template that the run file selects: the model's own, a built-in one, or a file.
///
/// # Errors
/// When the model has none, or the file cannot be read.
pub fn choose_template(data: &Data, model: &ModelText) -> Result<TemplateSource, DataError> {
    let name = data.template.as_str();
    let built_ins = || super::template::BUILT_INS.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    if name == "model" {
        return model.chat_template.clone().ok_or_else(|| {
            let known = built_ins();
            DataError::Template(format!(
                "the base model brings no chat template; set data.template to one of {known}, or to the path of a Jinja file"
            ))
        });
    }
    let SpecialTokens { bos, eos } = model.special_tokens.clone();
    let eos = eos.or_else(|| model.tokenizer.id_to_token(*model.stop_ids.first()?));
    if let Some(source) = TemplateSource::built_in(name, bos.as_deref(), eos.as_deref()) {
        return Ok(source);
    }
    let file = std::fs::read(name).map_err(|error| {
        let known = built_ins();
        let reason = format!("{error} (data.template is `model`, one of {known}, or the path of a Jinja file)");
        DataError::unreadable(Path::new(name), reason)
    })?;
    // Jinja expects line feeds, whatever system the file was written on.
    let source = text_file::decode(file).map_err(|reason| DataError::unreadable(Path::new(name), reason))?;
    let source = source.replace("\r\n", "\n");
    let name = format!("the chat template {name}");
    Ok(TemplateSource { name, source, bos_token: bos, eos_token: eos, tokenizer_adds_bos: false })
}

/// Refuses a template that ends answers with the end-of-sequence token when the base model does not define one. A model
/// that is trained on answers without an end never stops.
fn refuse_endless_answers(template: &TemplateSource) -> Result<(), DataError> {
    if template.eos_token.is_some() || !template.source.contains("eos_token") {
        return Ok(());
    }
    Err(DataError::Template(format!(
        "{} ends answers with the base model's end token, and the base model names none; add eos_token_id to its config.json, or \
         choose another data.template",
        template.name
    )))
}

fn template_sha256(template: &TemplateSource) -> String {
    let shaped_by = json!([template.source, template.bos_token, template.eos_token, template.tokenizer_adds_bos]);
    hex::encode(Sha256::digest(shaped_by.to_string()))
}

/// SHA-256 of everything that determines a prepared set.
fn key(
    run: &RunFile,
    inputs: &Inputs,
    manifest: &Manifest,
    max_tokens: usize,
    model: &ModelText,
) -> Result<String, DataError> {
    // The location of the files does not matter, but their content and the ending that determines how they are read.
    let data = Data { train: Default::default(), cache_dir: None, template: String::new(), ..run.data.clone() };
    let hashes = |files: &[PathBuf]| -> Result<Vec<_>, _> {
        files.iter().map(|file| Ok::<_, DataError>([file_sha256(file)?, ending(file)])).collect()
    };
    let (train, heldout) = (hashes(&inputs.train)?, inputs.heldout.as_deref().map(hashes).transpose()?);
    let shaped_by = json!({
        "format_version": FORMAT_VERSION,
        "ballast": env!("CARGO_PKG_VERSION"),
        "train": train,
        "data": data,
        "accept": SourceSettings::of(run).accept as u8,
        "lookahead": manifest.lookahead,
        "tokenizer": manifest.tokenizer_sha256,
        "template": manifest.template_sha256,
        "max_tokens": max_tokens,
        "vocab_size": model.vocab_size,
        "stop_ids": model.stop_ids,
        "heldout": [json!(heldout), json!(run.eval.heldout_limit), json!(run.eval.samples)],
    });
    Ok(hex::encode(Sha256::digest(shaped_by.to_string())))
}

fn file_sha256(path: &Path) -> Result<String, DataError> {
    let failed = |error: std::io::Error| DataError::unreadable(path, error);
    let mut reader = BufReader::with_capacity(1 << 20, File::open(path).map_err(failed)?);
    let mut hash = Sha256::new();
    std::io::copy(&mut reader.by_ref(), &mut hash).map_err(failed)?;
    Ok(hex::encode(hash.finalize()))
}

/// Refuses to rewrite rows that were already rewritten. [`PreparedSet::write_rows`] puts a manifest next to such rows.
fn refuse_prepared_rows(run: &RunFile, files: &[PathBuf]) -> Result<(), DataError> {
    if !lookahead::is_on(&run.lookahead) {
        return Ok(());
    }
    for file in files {
        let manifest = file.with_file_name(MANIFEST_FILE);
        let Ok(text) = std::fs::read(&manifest) else { continue };
        let Ok(manifest_json) = serde_json::from_slice::<Value>(&text) else { continue };
        let ours = manifest_json["kind"] == MANIFEST_KIND && file.file_name().is_some_and(|name| name == ROWS_FILE);
        let mode = manifest_json["lookahead"]["mode"].as_str().unwrap_or("off");
        if ours && mode != "off" {
            return Err(DataError::LookAheadTwice(format!(
                "{} was already rewritten by LookAhead (mode {mode}, says {}); set lookahead.mode = \"off\" to train on it as \
                 it is, or take the original rows",
                file.display(),
                manifest.display()
            )));
        }
    }
    Ok(())
}
