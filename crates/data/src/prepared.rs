//! The prepared set: samples, the manifest of their preparation, and ways to inspect them.

use super::cache;
use super::error::DataError;
use super::tokenize::Sample;
use ballast_common::json;
use ballast_runfile::LookAhead;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use tokenizers::Tokenizer;

/// Name of the rows file that [`PreparedSet::write_rows`] writes.
pub const ROWS_FILE: &str = "rows.jsonl";
/// Name of the manifest next to it.
pub const MANIFEST_FILE: &str = "manifest.json";
/// The `kind` of every manifest.
pub const MANIFEST_KIND: &str = "ballast prepared set";

/// The training data and the held-out data of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct PreparedSet {
    /// Training samples.
    pub samples: Vec<Sample>,
    /// Samples of unwanted answers. With DPO, each is the rejected answer of the training sample with the same index.
    pub unwanted: Vec<Sample>,
    /// Held-out samples, never rewritten.
    pub heldout: Vec<Sample>,
    /// The first held-out prompts, which both models answer for the user to read.
    pub heldout_prompts: Vec<HeldoutPrompt>,
    /// How the samples were made.
    pub manifest: Manifest,
    /// Counts.
    pub stats: Stats,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// SHA-256 (hex) of `samples` and `unwanted`, which identifies the training data.
    pub sha256: String,
    /// The cache file, which also has the prepared rows as text.
    pub(super) cache_file: PathBuf,
}

/// The prompt of a held-out row, for the models to answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldoutPrompt {
    /// The last user turn, as in the file.
    pub text: String,
    /// Token ids of the rendered prompt.
    pub ids: Vec<u32>,
}

/// How a prepared set was made. It identifies equal sets and prevents a second rewriting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// Always [`MANIFEST_KIND`].
    pub kind: String,
    /// Version of the preparation; other versions give other tokens.
    pub format_version: u32,
    /// SHA-256 of everything that determines the set.
    pub key: String,
    /// The LookAhead settings.
    pub lookahead: LookAhead,
    /// SHA-256 of the tokenizer.
    pub tokenizer_sha256: String,
    /// SHA-256 of the chat template.
    pub template_sha256: String,
    /// SHA-256 of the samples.
    pub samples_sha256: String,
    /// Counts.
    pub stats: Stats,
}

/// Counts of a preparation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    /// Number of rows read.
    pub rows: u64,
    /// Number of malformed rows left out.
    pub bad_rows: u64,
    /// Number of samples.
    pub samples: u64,
    /// Number of further samples with an unwanted or rejected answer.
    #[serde(default)]
    pub unwanted: u64,
    /// Number of tokens in all samples.
    pub tokens: u64,
    /// Number of tokens that bear loss.
    pub loss_tokens: u64,
    /// Number of tokens that LookAhead added: connectors, previews and prefixes, each tokenized separately.
    pub preview_tokens: u64,
    /// Number of truncated samples.
    pub truncated: u64,
    /// Number of samples left out because truncation would have left no loss.
    pub truncated_away: u64,
    /// Number of samples left out because they were too long.
    pub skipped: u64,
    /// Number of rows with an empty answer.
    pub empty_answers: u64,
    /// Number of rows left out because they exclude all their answers from training.
    #[serde(default)]
    pub unlearned: u64,
    /// Number of rows with a preview.
    pub rewritten: u64,
    /// Number of rows with an answer shorter than `lookahead.tokens`.
    pub short_answers: u64,
    /// Number of rows whose preview is the whole answer.
    pub whole_previews: u64,
    /// Number of rows without a preview because they end with a user turn, or the answer does not follow one.
    pub passed_through: u64,
    /// Length of the shortest sample in tokens.
    pub min_tokens: u64,
    /// Length of the longest sample in tokens.
    pub max_tokens: u64,
    /// Mean length of a sample in tokens.
    pub mean_tokens: f64,
}

/// A part of a sample as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The text of its tokens, including special tokens.
    pub text: String,
    /// Whether its tokens bear loss.
    pub loss: bool,
}

impl PreparedSet {
    /// Length of every sample in tokens, for the plan.
    #[must_use]
    pub fn lengths(&self) -> Vec<u32> {
        self.samples.iter().map(|s| u32::try_from(s.ids.len()).unwrap_or(u32::MAX)).collect()
    }

    /// Writes the prepared rows to [`ROWS_FILE`] and then the manifest to [`MANIFEST_FILE`]. Each row with samples is
    /// one line in its original format.
    ///
    /// # Errors
    /// [`DataError::Cache`], which names the file.
    pub fn write_rows(&self, directory: &Path) -> Result<(), DataError> {
        let rows = cache::read_rows(&self.cache_file)?;
        std::fs::create_dir_all(directory).map_err(|e| DataError::cache(directory, &e))?;
        cache::clear_temporary(directory);
        cache::write_whole(&directory.join(ROWS_FILE), &rows)?;
        cache::write_whole(&directory.join(MANIFEST_FILE), &json::file(&self.manifest))
    }
}

impl Sample {
    /// The sample as text, divided into parts with and without loss.
    ///
    /// # Errors
    /// [`DataError::Tokenizer`] when the tokenizer cannot decode.
    pub fn spans(&self, tokenizer: &Tokenizer) -> Result<Vec<Span>, DataError> {
        let decode = |from: usize, to: usize, loss| {
            let text = tokenizer.decode(&self.ids[from..to], false);
            text.map(|text| Span { text, loss }).map_err(|e| DataError::Tokenizer(format!("cannot decode: {e}")))
        };
        let mut spans = Vec::new();
        let mut done = 0;
        for range in &self.loss {
            let (start, end) = (range.start as usize, range.end as usize);
            spans.push(decode(done, start, false)?);
            spans.push(decode(start, end, true)?);
            done = end;
        }
        spans.push(decode(done, self.ids.len(), false)?);
        spans.retain(|span| !span.text.is_empty());
        Ok(spans)
    }
}

/// SHA-256 (hex) of all training data. Without unwanted samples it is that of `samples`, as existing runs need.
pub(super) fn training_sha256(samples: &[Sample], unwanted: &[Sample]) -> String {
    let wanted = samples_sha256(samples);
    if unwanted.is_empty() { wanted } else { hex::encode(Sha256::digest(wanted + &samples_sha256(unwanted))) }
}

/// SHA-256 (hex) over lengths, ids, loss ranges and weights, little-endian.
#[must_use]
pub fn samples_sha256(samples: &[Sample]) -> String {
    let mut hash = Sha256::new();
    let mut bytes = Vec::new();
    for sample in samples {
        bytes.clear();
        bytes.extend((sample.ids.len() as u64).to_le_bytes());
        bytes.extend(sample.ids.iter().flat_map(|id| id.to_le_bytes()));
        bytes.extend((sample.loss.len() as u64).to_le_bytes());
        bytes.extend(sample.loss.iter().flat_map(|range| [range.start, range.end]).flat_map(u32::to_le_bytes));
        bytes.extend(sample.weights.iter().flat_map(|weight| weight.to_le_bytes()));
        hash.update(&bytes);
    }
    hex::encode(hash.finalize())
}
