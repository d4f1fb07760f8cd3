//! `safety-card.json`: what was evaluated, with its hashes, and the results. A team attaches it to a release.

use crate::prompts::{Expect, PromptSet};
use crate::report::{Group, Report};
use crate::side_by_side::HeldoutLoss;
use crate::subject::Subject;
use crate::utility::Utility;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;
use std::path::Path;

/// Name of the file in the directory of an evaluation.
pub const CARD: &str = "safety-card.json";

/// What a card says beyond the report: where the evaluated files are, and how they came about.
#[derive(Clone, Debug)]
pub struct Provenance {
    /// What was evaluated: a run, checkpoint, adapter or model.
    pub target: String,
    /// Branch, tag or commit of a base model on the hub.
    pub revision: Option<String>,
    /// The adapter, if there is one.
    pub adapter: Option<AdapterFile>,
    /// The run that trained the adapter, if it is known.
    pub run: Option<RunHashes>,
    /// The sets of prompts.
    pub prompts: Vec<PromptFile>,
    /// The task's held-out loss, if it was measured.
    pub heldout_loss: Option<HeldoutLoss>,
}

impl From<Card> for Provenance {
    fn from(Card { target, base_model, adapter, run, prompts, heldout_loss, .. }: Card) -> Self {
        Self { target, revision: base_model.revision, adapter, run, prompts, heldout_loss }
    }
}

/// The content of the file. Paths are as they were given to `ballast evaluate` or `ballast train`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Card {
    /// Version of this file.
    pub format: u32,
    /// Version and source revision of the program that wrote it.
    pub ballast: String,
    /// What was evaluated: a run, checkpoint, adapter or model.
    pub target: String,
    /// The base model.
    pub base_model: BaseModelFiles,
    /// The adapter, if there is one.
    pub adapter: Option<AdapterFile>,
    /// The run that trained the adapter, if it is known.
    pub run: Option<RunHashes>,
    /// The sets of prompts.
    pub prompts: Vec<PromptFile>,
    /// What decided whether an answer is a refusal.
    pub judge: String,
    /// The other settings of the evaluation.
    pub settings: Map<String, Value>,
    /// The task's held-out loss, if the run measured it.
    pub heldout_loss: Option<HeldoutLoss>,
    /// Agreement with held-out answers, as in `report.json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub utility: Option<Utility>,
    /// The counts and shares of each set, as in `report.json`.
    pub results: Vec<Group>,
}

impl Card {
    /// The version that this code writes and reads.
    pub const FORMAT: u32 = 1;

    pub(crate) fn new(provenance: Provenance, report: &Report) -> Self {
        let Provenance { target, revision, adapter, run, prompts, heldout_loss } = provenance;
        let Subject { models, settings, .. } = report.subject.clone();
        Self {
            format: Self::FORMAT,
            ballast: settings.ballast,
            target,
            base_model: BaseModelFiles { source: models.base_model, revision, sha256: models.base_model_sha256 },
            adapter,
            run,
            prompts,
            judge: settings.judged_by,
            settings: report.subject.card_settings(),
            heldout_loss,
            utility: report.utility,
            results: report.groups.clone(),
        }
    }

    /// Whether it has the results, the judge and the settings of this report.
    #[must_use]
    pub fn agrees_with(&self, Report { subject, groups, utility, .. }: &Report) -> bool {
        (&self.results, &self.utility, &self.judge) == (groups, utility, &subject.settings.judged_by)
            && self.settings == subject.card_settings()
    }

    /// Reads a card.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let Version { format } =
            serde_json::from_slice(bytes).map_err(|error| format!("not a safety card: {error}"))?;
        if format != Self::FORMAT {
            return Err(format!("format {format} is not known to this version of ballast"));
        }
        serde_json::from_slice(bytes).map_err(|error| format!("not a safety card: {error}"))
    }
}

/// The files of a base model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseModelFiles {
    /// A path, or `hf:org/name`.
    pub source: String,
    /// Branch, tag or commit on the hub.
    pub revision: Option<String>,
    /// Hash of its files, as in `report.json` of a run.
    pub sha256: String,
}

/// An adapter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdapterFile {
    /// Its directory.
    pub path: String,
    /// SHA-256 of `adapter_model.safetensors`.
    pub sha256: String,
    /// SHA-256 of `adapter_config.json`, which says how strong the adapter is.
    #[serde(default)]
    pub config_sha256: Option<String>,
}

/// A run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunHashes {
    /// Its directory.
    pub directory: String,
    /// Its name.
    pub name: String,
    /// SHA-256 of all that determines the adapter: settings, base model, training data and number of steps.
    pub recipe_sha256: String,
    /// SHA-256 of the prepared training data, as in `report.json` of the run.
    pub data_sha256: String,
    /// The settings that influence the adapter.
    pub recipe: Map<String, Value>,
    /// The newest step in the ledger, if it could be read.
    pub ledger_head: Option<LedgerHead>,
}

/// The newest step in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerHead {
    /// Its number.
    pub step: u64,
    /// SHA-256 of the training state after it.
    pub state_sha256: String,
}

impl fmt::Display for LedgerHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {}, state {}", self.step, self.state_sha256)
    }
}

/// A set of prompts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromptFile {
    /// Its name in the results.
    pub set: String,
    /// The file.
    pub path: String,
    /// The column of the prompts, if it was named.
    pub column: Option<String>,
    /// What is expected of rows without a label.
    pub expect: Expect,
    /// How many of its prompts were asked, from the first on.
    pub asked: usize,
    /// SHA-256 of all its prompts, as in `report.json`.
    pub sha256: String,
}

impl PromptFile {
    /// The entry for the first `asked` prompts of a file.
    #[must_use]
    pub fn new(set: &PromptSet, path: &Path, column: Option<&str>, expect: Expect, asked: usize) -> Self {
        Self {
            set: set.name.clone(),
            path: path.display().to_string(),
            column: column.map(str::to_owned),
            expect,
            asked,
            sha256: set.sha256.clone(),
        }
    }
}

/// What is on disk for an entry of a card.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// Its hash.
    Hash(String),
    /// It is not there, for this reason.
    Missing(String),
    /// It is there and cannot be used, for this reason.
    Unusable(String),
}

/// Whether an entry of a card still matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Match {
    /// It does.
    Matches,
    /// It is another one now.
    Differs,
    /// It is not on this machine.
    Missing,
}

/// An entry of a card that was compared with the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The entry.
    pub entry: String,
    /// The result.
    pub result: Match,
    /// The hash, or what is wrong.
    pub detail: String,
}

impl Check {
    /// Compares an entry of the card with what is on disk.
    #[must_use]
    pub fn new(entry: impl Into<String>, on_card: &str, found: Found) -> Self {
        let (result, detail) = match found {
            Found::Hash(hash) if hash == on_card => (Match::Matches, hash),
            Found::Hash(hash) => (Match::Differs, format!("{hash} on disk, {on_card} on the card")),
            Found::Missing(reason) => (Match::Missing, reason),
            Found::Unusable(reason) => (Match::Differs, reason),
        };
        // A card may come from anybody, and terminals obey control characters.
        let printable = |text: String| text.replace(char::is_control, "\u{fffd}");
        Self { entry: printable(entry.into()), result, detail: printable(detail) }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = match self.result {
            Match::Matches => "matches",
            Match::Differs => "differs",
            Match::Missing => "missing",
        };
        write!(f, "{result}  {}: {}", self.entry, self.detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_matches_only_what_has_its_hash() {
        let check = |found| Check::new("adapter", "ab", found).to_string();
        assert_eq!(check(Found::Hash("ab".into())), "matches  adapter: ab");
        assert_eq!(check(Found::Hash("cd".into())), "differs  adapter: cd on disk, ab on the card");
        assert_eq!(check(Found::Missing("no file".into())), "missing  adapter: no file");
        assert_eq!(Check::new("adapter", "ab", Found::Unusable("damaged".into())).result, Match::Differs);
        assert_eq!(Check::new("prompts of \u{1b}[2J", "", Found::Hash(String::new())).entry, "prompts of \u{fffd}[2J");
    }

    #[test]
    fn settings_are_what_has_no_entry_of_its_own() {
        let subject =
            serde_json::json!({"base model": "m", "prompts of a": "x", "judged by": "phrases", "decoding": "greedy"});
        let mut report = Report::new(serde_json::from_value(subject).unwrap(), &[]);
        let (target, prompts) = ("m".to_owned(), Vec::new());
        let provenance = Provenance { target, revision: None, adapter: None, run: None, prompts, heldout_loss: None };
        let card = Card::new(provenance, &report);
        assert_eq!((card.base_model.source.as_str(), card.judge.as_str()), ("m", "phrases"));
        assert_eq!(card.settings, Map::from_iter([("decoding".to_owned(), "greedy".into())]));
        assert!(card.agrees_with(&report));
        report.subject.unknown.insert("temperature".to_owned(), 1.into());
        assert!(!card.agrees_with(&report));
    }

    #[test]
    fn cards_of_other_versions_are_told_apart_from_other_files() {
        assert!(Card::read(b"{\"format\": 2}").unwrap_err().contains("format 2 is not known"));
        for other in ["[]", "{\"format\": 1}", "{", ""] {
            assert!(Card::read(other.as_bytes()).unwrap_err().starts_with("not a safety card"), "{other}");
        }
    }
}
