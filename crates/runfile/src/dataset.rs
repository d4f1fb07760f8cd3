//! Data sets on the hub as named in a run file: `hf:owner/dataset@revision?subset=NAME&split=NAME`.

use ballast_hub::{Error, Hub, is_name, is_revision};
use std::path::{Path, PathBuf};

/// Prefix of names on the hub.
const ON_HUB: &str = "hf:";

/// A data set on the Hugging Face hub, or a part of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dataset {
    /// `owner/dataset`.
    pub name: String,
    /// Branch, tag or commit.
    pub revision: Option<String>,
    /// Subset, also called configuration.
    pub subset: Option<String>,
    /// Split.
    pub split: Option<String>,
}

impl Dataset {
    /// Whether this source of rows is on the hub. If a local path of that name exists, it takes precedence.
    #[must_use]
    pub fn is_meant_by(source: &Path) -> bool {
        source.to_str().is_some_and(|text| text.starts_with(ON_HUB)) && !source.exists()
    }

    /// Parses the name of a data set.
    ///
    /// # Errors
    /// What is wrong, as a phrase that follows the name.
    pub fn parse(source: &str) -> Result<Self, String> {
        let address = source.strip_prefix(ON_HUB).unwrap_or(source);
        let (repository, parts) = address.split_once('?').map_or((address, None), |(name, parts)| (name, Some(parts)));
        let (name, revision) =
            repository.split_once('@').map_or((repository, None), |(name, revision)| (name, Some(revision)));
        if name.split('/').count() != 2 || !name.split('/').all(is_name) || !revision.is_none_or(is_revision) {
            return Err("does not name a data set on the hub".into());
        }
        let mut dataset = Self { name: name.into(), revision: revision.map(str::to_owned), subset: None, split: None };
        for part in parts.into_iter().flat_map(|parts| parts.split('&')) {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            let known = match key {
                "subset" => &mut dataset.subset,
                "split" => &mut dataset.split,
                _ => return Err(format!("has `{part}` after its `?`, where subset=NAME and split=NAME may stand")),
            };
            if value.is_empty() || known.replace(value.to_owned()).is_some() {
                return Err(format!("does not name one {key} after its `?`"));
            }
        }
        Ok(dataset)
    }

    /// Its files in order. Files that are not in the cache are downloaded. Blocks.
    ///
    /// # Errors
    /// As [`Hub::dataset`].
    pub fn fetch(&self, hub: &Hub) -> Result<Vec<PathBuf>, Error> {
        hub.dataset(&self.name, self.revision.as_deref(), self.subset.as_deref(), self.split.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_named_after_the_data_set() {
        let some = |text: &str| Some(text.to_owned());
        let plain = Dataset { name: "a/b".into(), ..Dataset::default() };
        for (text, expected) in [
            ("hf:a/b", plain.clone()),
            ("hf:a/b@v1.0", Dataset { revision: some("v1.0"), ..plain.clone() }),
            ("hf:a/b?split=test", Dataset { split: some("test"), ..plain.clone() }),
            (
                "hf:a/b@refs/pr/1?subset=x&split=train_sft",
                Dataset { revision: some("refs/pr/1"), subset: some("x"), split: some("train_sft"), ..plain },
            ),
        ] {
            assert_eq!(Dataset::parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_names_no_part_is_refused() {
        for (text, problem) in [
            ("hf:gsm8k", "does not name a data set on the hub"),
            ("hf:a/b/c.gguf", "does not name a data set on the hub"),
            ("hf:a/b@", "does not name a data set on the hub"),
            ("hf:a/b?spilt=test", "has `spilt=test` after its `?`, where subset=NAME and split=NAME may stand"),
            ("hf:a/b?split=", "does not name one split after its `?`"),
            ("hf:a/b?split=test&split=train", "does not name one split after its `?`"),
        ] {
            assert_eq!(Dataset::parse(text), Err(problem.into()), "{text}");
        }
    }
}
