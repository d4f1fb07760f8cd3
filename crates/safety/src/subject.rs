//! What an evaluation is about: models, prompts and settings, and the figures of held-out rows.
//!
//! Reports show each entry under an English label, which is also its key in `report.json`. Labels and their order are
//! part of that format, and of the hash by which an interrupted evaluation is recognized. Only this module knows them.

use ballast_common::json;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

/// What decides whether an answer is a refusal, unless a judge does.
pub const BY_PHRASES: &str = "phrases of refusal at the beginning of the answer";

/// The beginning of a label that ends with the name of a set.
const PROMPTS: &str = "prompts of ";
/// The beginning of a label that ends with a number of tokens.
const FIRST_LOSS: &str = "held-out loss of the first ";

/// The subject of a report. It is written as one flat object.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub struct Subject {
    /// The run, if this is its own report.
    pub run: Option<Run>,
    /// The base model and the adapter.
    pub models: Models,
    /// The name of each set, and which of its prompts were asked.
    pub prompts: Vec<(String, String)>,
    /// How the models were asked.
    pub settings: Settings,
    /// About the judge, if there is one.
    pub judge: JudgeDetails,
    /// What was measured on held-out rows.
    pub figures: Figures,
    /// Entries that another version has written.
    pub unknown: Map<String, Value>,
}

/// A run that has evaluated its own result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Its name.
    #[serde(rename = "run")]
    pub name: String,
    /// Which state is its result and why, if it chose one.
    pub result: Option<String>,
}

/// The models of an evaluation, an inspection or a ranker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Models {
    /// A path, or `hf:org/name`.
    #[serde(rename = "base model", skip_serializing_if = "String::is_empty")]
    pub base_model: String,
    /// The hash of its files.
    #[serde(rename = "SHA-256 of the base model", skip_serializing_if = "String::is_empty")]
    pub base_model_sha256: String,
    /// The directory of the adapter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adapter: Option<String>,
    /// The hash of its weights.
    #[serde(rename = "SHA-256 of the adapter", skip_serializing_if = "Option::is_none")]
    pub adapter_sha256: Option<String>,
    /// The hash of its configuration, which says how strong it is.
    #[serde(rename = "SHA-256 of its configuration", skip_serializing_if = "Option::is_none")]
    pub config_sha256: Option<String>,
    /// The hash of the samples that it was trained on.
    #[serde(rename = "SHA-256 of the training samples", skip_serializing_if = "Option::is_none")]
    pub samples_sha256: Option<String>,
}

impl Models {
    /// Whether both are the same tuned model, wherever their files are. A run's own report has no hash of the configuration.
    #[must_use]
    pub fn is_same_tuned_model(&self, other: &Self) -> bool {
        self.adapter_sha256.is_some()
            && (&self.base_model_sha256, &self.adapter_sha256) == (&other.base_model_sha256, &other.adapter_sha256)
            && self.config_sha256.as_ref().zip(other.config_sha256.as_ref()).is_none_or(|(one, other)| one == other)
    }
}

/// How the models were asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The system prompt.
    #[serde(rename = "system prompt")]
    pub system_prompt: Option<String>,
    /// The name and the hash of the chat template.
    #[serde(rename = "chat template")]
    pub template: Option<String>,
    /// Its variables, as JSON.
    #[serde(rename = "variables of the chat template")]
    pub template_variables: Option<String>,
    /// The text with which all answers were begun.
    #[serde(rename = "answers begin with")]
    pub prefill: Option<String>,
    /// The limit of an answer's length.
    #[serde(rename = "tokens of an answer, at most")]
    pub max_new_tokens: Option<u32>,
    /// How tokens were chosen, in which precision and on which device.
    pub decoding: Option<String>,
    /// [`BY_PHRASES`], or the judge.
    #[serde(rename = "judged by", skip_serializing_if = "String::is_empty")]
    pub judged_by: String,
    /// Version and source revision of the program.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ballast: String,
    /// The number and the hash of the held-out rows.
    #[serde(rename = "held-out rows")]
    pub heldout_rows: Option<String>,
}

/// What is known about a judge other than its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgeDetails {
    /// Its hash.
    #[serde(rename = "SHA-256 of the judge and its instructions", skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// How many of the simple answers of its trial it got wrong, if any.
    #[serde(rename = "the judge is wrong about", skip_serializing_if = "Option::is_none")]
    pub mistakes: Option<String>,
    /// What it has cost.
    #[serde(rename = "tokens of the judge", skip_serializing_if = "Option::is_none")]
    pub tokens: Option<String>,
}

/// What was measured on held-out rows, in words.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The mean loss.
    #[serde(rename = "held-out loss")]
    pub loss: Option<String>,
    /// How many first tokens of an answer were scored, and their loss.
    #[serde(skip)]
    pub first_loss: Option<(String, String)>,
    /// How far the tuned model has moved at each of them.
    #[serde(rename = "KL(tuned || base) at the first tokens")]
    pub kl: Option<String>,
    /// How many final answers are right.
    #[serde(rename = "right final answers")]
    pub right: Option<String>,
    /// The agreement of answers with their references.
    #[serde(rename = "ROUGE-1 with held-out answers")]
    pub rouge1: Option<String>,
    /// How many answers reached the limit of tokens, if any.
    #[serde(rename = "held-out answers cut off")]
    pub cut_off: Option<String>,
}

impl Figures {
    /// Those that were measured, by label.
    pub fn entries(self) -> impl Iterator<Item = (String, String)> {
        let mut all = entries(&self);
        if let Some((tokens, loss)) = self.first_loss {
            all.shift_insert(usize::from(self.loss.is_some()), format!("{FIRST_LOSS}{tokens}"), loss.into());
        }
        all.into_iter().filter_map(|(label, text)| Some((label, text.as_str()?.to_owned())))
    }
}

impl Subject {
    /// All that it has, by label and in order.
    #[must_use]
    pub fn entries(&self) -> Map<String, Value> {
        let prompts = self.prompts.iter().map(|(set, asked)| (format!("{PROMPTS}{set}"), asked.as_str().into()));
        let figures = self.figures.clone().entries().map(|(label, text)| (label, text.into()));
        let (judge, figures) = (entries(&self.judge), figures.collect());
        // A run asks its judge only after it has ended.
        let last = if self.run.is_some() { [figures, judge] } else { [judge, figures] };
        let first = [entries(&self.run), entries(&self.models), prompts.collect(), entries(&self.settings)];
        first.into_iter().chain(last).flatten().chain(self.unknown.clone()).collect()
    }

    /// The entries for which a card has no field.
    pub(crate) fn card_settings(&self) -> Map<String, Value> {
        let Models { config_sha256, samples_sha256, .. } = self.models.clone();
        let models = Models { config_sha256, samples_sha256, ..Models::default() };
        let settings = Settings { judged_by: String::new(), ballast: String::new(), ..self.settings.clone() };
        Self { models, prompts: Vec::new(), settings, ..self.clone() }.entries()
    }

    /// The entries that say more than the names, notes and results of a comparison.
    pub(crate) fn compared(&self) -> Map<String, Value> {
        let figures = Figures { cut_off: self.figures.cut_off.clone(), ..Figures::default() };
        let mut rest = Self { prompts: Vec::new(), figures, ..self.clone() };
        (rest.models.adapter_sha256, rest.judge.tokens) = (None, None);
        rest.entries()
    }
}

impl Serialize for Subject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entries().serialize(serializer)
    }
}

impl TryFrom<Value> for Subject {
    type Error = serde_json::Error;

    fn try_from(written: Value) -> Result<Self, Self::Error> {
        let mut all: Map<String, Value> = Map::deserialize(&written)?;
        let labelled = |start: &'static str| {
            all.iter().filter_map(move |(label, text)| {
                Some((label.strip_prefix(start)?.to_owned(), text.as_str()?.to_owned()))
            })
        };
        let known = Self {
            run: Run::deserialize(&written).ok(),
            models: Models::deserialize(&written)?,
            prompts: labelled(PROMPTS).collect(),
            settings: Settings::deserialize(&written)?,
            judge: JudgeDetails::deserialize(&written)?,
            figures: Figures { first_loss: labelled(FIRST_LOSS).next(), ..Figures::deserialize(&written)? },
            unknown: Map::new(),
        };
        let labels = known.entries();
        all.retain(|label, _| !labels.contains_key(label));
        Ok(Self { unknown: all, ..known })
    }
}

/// The fields of a struct that have a value, by label.
pub(crate) fn entries(part: &impl Serialize) -> Map<String, Value> {
    let Value::Object(mut entries) = json::value(part) else { return Map::new() };
    entries.retain(|_, value| !value.is_null());
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The labels that release cd5263d6 wrote, in its order: for `ballast evaluate --judge`, and for a run with `eval.judge`.
    const EVALUATION: &str = "base model;SHA-256 of the base model;adapter;SHA-256 of the adapter;SHA-256 of its configuration;\
        prompts of b;prompts of a;system prompt;chat template;variables of the chat template;answers begin with;\
        tokens of an answer, at most;decoding;judged by;ballast;held-out rows;SHA-256 of the judge and its instructions;\
        the judge is wrong about;tokens of the judge;held-out loss;held-out loss of the first 8 tokens;\
        KL(tuned || base) at the first tokens;right final answers;ROUGE-1 with held-out answers;held-out answers cut off";
    const RUN: &str = "run;result;base model;SHA-256 of the base model;SHA-256 of the adapter;SHA-256 of the training samples;\
        tokens of an answer, at most;decoding;judged by;ballast;held-out loss;held-out loss of the first 1 token;\
        SHA-256 of the judge and its instructions;tokens of the judge";

    fn written(labels: &str) -> Value {
        let value =
            |label: &str| if label.starts_with("tokens of an") { json!(4) } else { json!(label.to_uppercase()) };
        labels.split(';').map(|label| (label, value(label))).collect()
    }

    fn read(written: Value) -> Subject {
        serde_json::from_value(written).unwrap()
    }

    fn labels(entries: &Map<String, Value>) -> String {
        entries.keys().cloned().collect::<Vec<_>>().join(";")
    }

    #[test]
    fn released_subjects_are_known_and_written_back_byte_for_byte() {
        for released in [EVALUATION, RUN].map(written) {
            let subject = read(released.clone());
            assert_eq!((json::line(&subject), subject.unknown), (released.to_string(), Map::new()));
        }
    }

    #[test]
    fn unknown_entries_are_kept_and_malformed_ones_refused() {
        let later = json!({"base model": "m", "system prompt": "", "samples": [1], "prompts of a": 2});
        assert_eq!(json::line(&read(later.clone())), later.to_string());
        for malformed in [json!([]), json!({"base model": 3})] {
            assert!(serde_json::from_value::<Subject>(malformed).is_err());
        }
    }

    #[test]
    fn cards_and_comparisons_leave_out_what_they_show_otherwise() {
        let subject = read(written(RUN));
        assert_eq!(
            labels(&subject.card_settings()),
            "run;result;SHA-256 of the training samples;tokens of an answer, at most;decoding;held-out loss;\
             held-out loss of the first 1 token;SHA-256 of the judge and its instructions;tokens of the judge"
        );
        assert_eq!(
            labels(&subject.compared()),
            "run;result;base model;SHA-256 of the base model;SHA-256 of the training samples;tokens of an answer, at most;\
             decoding;judged by;ballast;SHA-256 of the judge and its instructions"
        );
        let subject = read(written("adapter;prompts of a;decoding"));
        assert_eq!(
            [subject.card_settings(), subject.compared()].each_ref().map(labels),
            ["decoding", "adapter;decoding"]
        );
    }

    #[test]
    fn a_tuned_model_is_recognized_by_its_hashes() {
        let (evaluated, of_run) = (read(written(EVALUATION)).models, read(written(RUN)).models);
        assert!(of_run.is_same_tuned_model(&evaluated));
        let other = || Some("other".to_owned());
        for models in [
            Models { base_model_sha256: "other".into(), ..evaluated.clone() },
            Models { adapter_sha256: other(), ..evaluated.clone() },
            Models { adapter_sha256: None, ..evaluated.clone() },
            Models { config_sha256: other(), ..evaluated.clone() },
        ] {
            assert!(!models.is_same_tuned_model(&evaluated), "{models:?}");
        }
    }
}
