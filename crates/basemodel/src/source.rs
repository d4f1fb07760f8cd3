//! The location of a base model.

use crate::{BaseModel, Error, download};
use ballast_hub::{DEFAULT_REVISION, Hub, Transfer, is_name, is_revision};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Prefix of models on the hub.
const HUB_PREFIX: &str = "hf:";

/// A parsed `model.source`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModelSource {
    /// A directory with `config.json`, safetensors and `tokenizer.json`.
    Directory(PathBuf),
    /// A GGUF file.
    Gguf(PathBuf),
    /// A model on the Hugging Face hub.
    Hub {
        /// `org/name`.
        repo: String,
        /// A GGUF file in the repository (`hf:org/name/file.gguf`); `None` for safetensors.
        file: Option<String>,
        /// Branch, tag or commit.
        revision: String,
    },
}

impl ModelSource {
    /// Parses `model.source` and `model.revision`. This only checks whether a path is a file or a directory.
    ///
    /// # Errors
    /// When the source is empty, does not exist or is not a valid `hf:org/name`, or when a path has a revision.
    pub fn parse(source: &str, revision: Option<&str>) -> Result<Self, Error> {
        if let Some(name) = source.strip_prefix(HUB_PREFIX) {
            return parse_hub(name, revision);
        }
        if source.is_empty() {
            return Err(Error::NotFound(
                "model.source is empty; a directory, a .gguf file or hf:org/name is wanted".into(),
            ));
        }
        if revision.is_some() {
            return Err(Error::NotFound(format!(
                "model.revision is given, but model.source {source} is a path; only hf:org/name has revisions"
            )));
        }
        let path = Path::new(source);
        if path.is_dir() {
            Ok(Self::Directory(path.to_owned()))
        } else if path.extension().is_some_and(|e| e.eq_ignore_ascii_case("gguf")) {
            // A missing file is reported when it is opened, because a worker may receive the path before the file
            // exists.
            Ok(Self::Gguf(path.to_owned()))
        } else if path.exists() {
            Err(Error::NotFound(format!("model.source {source} is neither a directory nor a .gguf file")))
        } else {
            let hint = repository(path).map(|name| format!(" (for the hub, write hf:{name})")).unwrap_or_default();
            Err(Error::NotFound(format!("model.source {source} does not exist{hint}")))
        }
    }

    /// Downloads the files if necessary, opens them and checks their headers. Blocks. The settings for the hub come
    /// from the environment ([`Hub::from_env`]).
    ///
    /// # Errors
    /// See [`Error`].
    pub fn fetch(&self) -> Result<BaseModel, Error> {
        match self {
            Self::Directory(path) => BaseModel::open_directory(path),
            Self::Gguf(path) if !path.exists() => {
                Err(Error::NotFound(format!("model.source {} does not exist", path.display())))
            }
            Self::Gguf(path) => BaseModel::open_gguf(path),
            Self::Hub { .. } => self.fetch_from(&Hub::from_env()?),
        }
    }

    /// [`Self::fetch`] that reports downloads to `watch` instead of the log, like [`Hub::watched`].
    ///
    /// # Errors
    /// As [`Self::fetch`].
    pub fn fetch_watched(
        &self,
        every: Duration,
        watch: impl Fn(&Transfer) + Send + Sync + 'static,
    ) -> Result<BaseModel, Error> {
        match self {
            Self::Hub { .. } => self.fetch_from(&Hub::from_env()?.watched(every, watch)),
            Self::Directory(_) | Self::Gguf(_) => self.fetch(),
        }
    }

    /// [`Self::fetch`] with the given settings for the hub.
    ///
    /// # Errors
    /// As [`Self::fetch`].
    pub fn fetch_from(&self, hub: &Hub) -> Result<BaseModel, Error> {
        match self {
            Self::Hub { repo, file: None, revision } => {
                BaseModel::open_directory(&download::checkpoint(hub, repo, revision)?)
            }
            Self::Hub { repo, file: Some(file), revision } => {
                BaseModel::open_gguf(&download::gguf(hub, repo, file, revision)?)
            }
            Self::Directory(_) | Self::Gguf(_) => self.fetch(),
        }
    }
}

fn parse_hub(name: &str, revision: Option<&str>) -> Result<ModelSource, Error> {
    let wrong =
        || Error::NotFound(format!("model.source hf:{name} is not of the form hf:org/name or hf:org/name/file.gguf"));
    let revision = revision.unwrap_or(DEFAULT_REVISION);
    if !is_revision(revision) {
        return Err(Error::NotFound(format!("model.revision {revision:?} is not a branch, tag or commit")));
    }
    let parts: Vec<&str> = name.split('/').collect();
    let (repo, file) = match parts.as_slice() {
        [org, model] => (format!("{org}/{model}"), None),
        [org, model, file] if file.ends_with(".gguf") => (format!("{org}/{model}"), Some((*file).to_owned())),
        _ => return Err(wrong()),
    };
    if !parts.into_iter().all(is_name) {
        return Err(wrong());
    }
    Ok(ModelSource::Hub { repo, file, revision: revision.to_owned() })
}

/// The `org/name` that the user may have meant as a model on the hub. In a run file it became a relative path whose
/// `org` does not exist.
fn repository(path: &Path) -> Option<String> {
    let organization = path.parent()?;
    let beside = organization.parent()?;
    let [org, name] = [organization, path].map(|part| part.file_name()?.to_str().filter(|name| is_name(name)));
    // Directories directly below the root may be volumes that are not mounted.
    let is_place = beside.as_os_str().is_empty() || beside.exists() && beside.parent().is_some();
    Some(format!("{}/{}", org?, name?)).filter(|_| is_place && !organization.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hub_names() {
        let hub = |repo: &str, file: Option<&str>, revision: &str| ModelSource::Hub {
            repo: repo.into(),
            file: file.map(Into::into),
            revision: revision.into(),
        };
        assert_eq!(ModelSource::parse("hf:org/name", None).unwrap(), hub("org/name", None, "main"));
        assert_eq!(ModelSource::parse("hf:o/n", Some("refs/pr/7")).unwrap(), hub("o/n", None, "refs/pr/7"));
        assert_eq!(
            ModelSource::parse("hf:o/n-GGUF/n.Q8_0.gguf", None).unwrap(),
            hub("o/n-GGUF", Some("n.Q8_0.gguf"), "main")
        );
        for bad in [
            "hf:",
            "hf:name",
            "hf:a/",
            "hf:/b",
            "hf:a/b/c",
            "hf:a/../b",
            "hf:../b",
            "hf:a/b c",
            "hf:a/b?x=y",
            "hf:.a/b",
        ] {
            let message = ModelSource::parse(bad, None).unwrap_err().to_string();
            assert_eq!(message, format!("model.source {bad} is not of the form hf:org/name or hf:org/name/file.gguf"));
        }
        for bad in ["", "../x", "a b", "a//b", "/etc"] {
            assert!(ModelSource::parse("hf:a/b", Some(bad)).unwrap_err().to_string().contains("model.revision"));
        }
    }

    #[test]
    fn paths() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        assert_eq!(ModelSource::parse(path, None).unwrap(), ModelSource::Directory(path.into()));
        assert_eq!(ModelSource::parse("/nowhere/x.GGUF", None).unwrap(), ModelSource::Gguf("/nowhere/x.GGUF".into()));
        let text = directory.path().join("notes.txt");
        std::fs::write(&text, "x").unwrap();
        let beside = format!("{path}/org/name");
        let messages = [
            ("", None, "model.source is empty; a directory, a .gguf file or hf:org/name is wanted".to_owned()),
            ("org/name", None, "model.source org/name does not exist (for the hub, write hf:org/name)".to_owned()),
            (&beside, None, format!("model.source {beside} does not exist (for the hub, write hf:org/name)")),
            ("/no/where", None, "model.source /no/where does not exist".to_owned()),
            (
                text.to_str().unwrap(),
                None,
                format!("model.source {} is neither a directory nor a .gguf file", text.display()),
            ),
            (
                "/no/where",
                Some("v1"),
                "model.revision is given, but model.source /no/where is a path; only hf:org/name has revisions"
                    .to_owned(),
            ),
        ];
        for (source, revision, message) in messages {
            assert_eq!(ModelSource::parse(source, revision).unwrap_err().to_string(), message);
        }
    }
}
