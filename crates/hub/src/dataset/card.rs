//! The description of data files in a data set's `README.md`, in the YAML at its top.

use serde::Deserialize;

/// The part of the card about data files.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Card {
    #[serde(default, rename = "configs")]
    pub(super) subsets: Vec<Subset>,
}

/// A subset (called configuration in the library `datasets`).
#[derive(Debug, Deserialize)]
pub(super) struct Subset {
    #[serde(default = "unnamed", rename = "config_name")]
    pub(super) name: String,
    /// Whether it is the default.
    #[serde(default)]
    pub(super) default: bool,
    pub(super) data_files: Option<OneOrMore<Entry>>,
    /// Directory of its files; by default the root.
    pub(super) data_dir: Option<String>,
}

/// Files of a split; `train` if none is given.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Entry {
    Pattern(String),
    Split { split: String, path: OneOrMore<String> },
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum OneOrMore<T> {
    One(T),
    More(Vec<T>),
}

impl<T> OneOrMore<T> {
    pub(super) fn as_slice(&self) -> &[T] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::More(more) => more,
        }
    }
}

fn unnamed() -> String {
    "default".into()
}

impl Card {
    /// Parses the YAML between the first two lines `---`, if there is any.
    pub(super) fn parse(readme: &str) -> Result<Self, String> {
        let mut lines = readme.trim_start_matches('\u{feff}').lines();
        if lines.next().is_none_or(|line| line.trim_end() != "---") {
            return Ok(Self::default());
        }
        let yaml: Vec<&str> = lines.take_while(|line| line.trim_end() != "---").collect();
        // Like the hub's own tools.
        let options = serde_saphyr::options! { duplicate_keys: serde_saphyr::options::DuplicateKeyPolicy::LastWins };
        let card: Result<Option<Self>, _> = serde_saphyr::from_str_with_options(&yaml.join("\n"), options);
        let card = card.map_err(|e| format!("its YAML: {e}"))?;
        Ok(card.unwrap_or_default())
    }
}
