//! Finds the input files of a run: files, folders, patterns, and data sets on the hub.

use super::layout::{ROWS, TEXTS, ending};
use crate::error::DataError;
use ballast_common::Coded;
use ballast_runfile::{Dataset, RunFile};
use glob::{MatchOptions, Pattern};
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// Files that describe data and contain no rows.
const ABOUT_ROWS: &[&str] = &[
    "config.json",
    "dataset_dict.json",
    "dataset_info.json",
    "dataset_infos.json",
    "manifest.json",
    "metadata.json",
    "state.json",
];

/// Words in file names that indicate the split.
const SPLITS: &[(&str, &[&str])] = &[
    ("train", &["train", "training"]),
    ("validation", &["validation", "valid", "val", "dev", "heldout"]),
    ("test", &["test", "testing", "eval", "evaluation"]),
];

/// Downloads a data set from the hub and returns its files in order.
pub type Download<'a> = dyn Fn(&Dataset) -> Result<Vec<PathBuf>, ballast_hub::Error> + 'a;

/// The input files of a run, each list in reading order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    /// Files of `data.train`.
    pub train: Vec<PathBuf>,
    /// Files of `eval.heldout`, if it is set.
    pub heldout: Option<Vec<PathBuf>>,
    /// Files of `eval.probes`, if it is set.
    pub probes: Option<Vec<PathBuf>>,
}

impl Inputs {
    /// Finds all input files. Local files are checked before anything is downloaded.
    ///
    /// # Errors
    /// [`DataError::Unreadable`] for a source without rows or named twice, and [`DataError::Hub`]. Both give the name
    /// in the run file.
    pub fn find(run: &RunFile, download: &Download<'_>) -> Result<Self, DataError> {
        let named = run.data.train.as_slice().iter().chain(&run.eval.heldout).chain(&run.eval.probes);
        named.filter(|source| !Dataset::is_meant_by(source)).try_for_each(|source| local_files(source).map(|_| ()))?;
        let mut train: Vec<PathBuf> = Vec::new();
        for source in run.data.train.as_slice() {
            for file in files(source, None, download)? {
                if train.contains(&file) {
                    let twice = format!("data.train names {} twice, whose rows would be trained twice", file.display());
                    return Err(DataError::unreadable(source, twice));
                }
                train.push(file);
            }
        }
        let find = |source: &Option<PathBuf>, split| -> Result<_, DataError> {
            source.as_deref().map(|source| files(source, split, download)).transpose()
        };
        Ok(Self { train, heldout: find(&run.eval.heldout, Some("test"))?, probes: find(&run.eval.probes, None)? })
    }

    /// The key of the run file that a file belongs to.
    #[must_use]
    pub fn key_of(&self, file: &Path) -> Option<&'static str> {
        let lists = [
            ("data.train", Some(&self.train)),
            ("eval.heldout", self.heldout.as_ref()),
            ("eval.probes", self.probes.as_ref()),
        ];
        lists
            .into_iter()
            .find(|(_, files)| files.is_some_and(|files| files.iter().any(|f| f == file)))
            .map(|(key, _)| key)
    }
}

/// The files of one source. `split` is the default split of a data set on the hub.
fn files(source: &Path, split: Option<&str>, download: &Download<'_>) -> Result<Vec<PathBuf>, DataError> {
    if !Dataset::is_meant_by(source) {
        return local_files(source);
    }
    let mut dataset = Dataset::parse(&source.to_string_lossy())
        .map_err(|problem| DataError::unreadable(source, format_args!("it {problem}")))?;
    dataset.split = dataset.split.or(split.map(str::to_owned));
    download(&dataset).map_err(|error| DataError::Hub {
        named: source.to_owned(),
        code: error.code(),
        message: error.to_string(),
    })
}

/// The local files that a path or pattern matches.
///
/// # Errors
/// [`DataError::Unreadable`] when there are none.
pub fn local_files(source: &Path) -> Result<Vec<PathBuf>, DataError> {
    match std::fs::metadata(source) {
        Ok(found) if found.is_dir() => folder(source),
        Ok(_) => Ok(vec![source.to_owned()]),
        // A file name may contain the special characters of patterns, so the exact name is tried first.
        Err(_) if source.to_string_lossy().contains(['*', '?', '[']) => pattern(source),
        Err(error) => Err(DataError::unreadable(source, error)),
    }
}

/// The data files of a folder, sorted by name. Text files are often notes, so they only count when there is nothing
/// else.
fn folder(path: &Path) -> Result<Vec<PathBuf>, DataError> {
    let fail = |error| DataError::unreadable(path, error);
    let entries = std::fs::read_dir(path).map_err(fail)?.collect::<Result<Vec<_>, _>>().map_err(fail)?;
    let mut files: Vec<PathBuf> = entries.iter().map(std::fs::DirEntry::path).filter(|path| path.is_file()).collect();
    files.sort();
    files.retain(|path| !name(path).starts_with('.') && !ABOUT_ROWS.contains(&name(path).as_str()));
    let of = |endings: &[&str]| -> Vec<PathBuf> {
        files.iter().filter(|path| endings.contains(&ending(path).as_str())).cloned().collect()
    };
    let found = Some(of(ROWS)).filter(|files| !files.is_empty()).unwrap_or_else(|| of(TEXTS));
    if found.is_empty() {
        let endings = ROWS.iter().chain(TEXTS).map(|ending| format!(".{ending}")).collect::<Vec<_>>().join(", ");
        let reason = if of(&["arrow"]).is_empty() {
            format!(
                "the folder holds no data file ({endings}, also with .gz or .zst), and folders in it are not looked into"
            )
        } else {
            "the folder holds Arrow files, which are not read: `datasets.load_from_disk(...).to_parquet(\"rows.parquet\")` writes \
             what is"
                .into()
        };
        return Err(DataError::unreadable(path, reason));
    }
    let splits: BTreeSet<Option<&str>> = found.iter().map(|file| split_of(&name(file))).collect();
    if splits.len() > 1 && splits.iter().any(|split| matches!(split, Some("validation" | "test"))) {
        let names = found.iter().map(|file| name(file)).take(5).collect::<Vec<_>>().join(", ");
        let reason = format!(
            "the folder holds rows of several splits ({names}): name the files to read, or a pattern such as train*"
        );
        return Err(DataError::unreadable(path, reason));
    }
    Ok(found)
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The split that a file name indicates.
fn split_of(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase();
    let mut words = name.split(|c: char| !c.is_alphanumeric());
    words.find_map(|word| SPLITS.iter().find(|(_, words)| words.contains(&word)).map(|(split, _)| *split))
}

/// The files that match a pattern, sorted by name.
fn pattern(path: &Path) -> Result<Vec<PathBuf>, DataError> {
    // Existing folders are taken literally, even if their names contain special characters.
    let mut there = PathBuf::new();
    let mut parts = path.components().peekable();
    while let Some(part) = parts.next_if(|part| *part == Component::RootDir || there.join(part).exists()) {
        there.push(part);
    }
    let rest: PathBuf = parts.collect();
    let pattern = Path::new(&Pattern::escape(&there.to_string_lossy())).join(rest);
    let options =
        MatchOptions { require_literal_separator: true, require_literal_leading_dot: true, case_sensitive: true };
    let found = glob::glob_with(&pattern.to_string_lossy(), options)
        .map_err(|error| DataError::unreadable(path, format_args!("it is no pattern: {error}")))?;
    let mut files: Vec<PathBuf> = found.filter_map(Result::ok).filter(|path| path.is_file()).collect();
    files.sort();
    if files.is_empty() { Err(DataError::unreadable(path, "no file matches the pattern")) } else { Ok(files) }
}
