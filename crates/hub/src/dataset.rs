//! Selects the files of a data set.

mod card;
mod names;
mod patterns;

use crate::Error;
use crate::Hub;
use crate::cache::read_text;
use crate::repository::{DEFAULT_REVISION, Repository, is_name, is_revision};
use crate::snapshot::Snapshot;
use card::Card;
use std::collections::BTreeSet;
use std::path::PathBuf;

const README: &str = "README.md";
const README_LIMIT: u64 = 16 << 20;
/// The default split.
const DEFAULT_SPLIT: &str = "train";
/// The branch with files that the hub has converted.
const CONVERTED: &str = "refs/convert/parquet";
/// Maximum number of names listed in a message.
const LISTED: usize = 40;

/// A split with its files in order.
type Split = (String, Vec<String>);

impl Hub {
    /// Downloads the files of a data set that are not in the cache and returns all paths in order. The files are
    /// Parquet, JSON, JSON Lines, CSV or TSV and may be compressed. Blocks.
    ///
    /// `name` is `owner/name`; `revision` is a branch, tag or commit, by default `main`. `subset` (a configuration in
    /// the library `datasets`) may be omitted if there is only one or a default one. Without `split`, `train` or the
    /// only split is taken. Files that are not listed in the data set's `README.md` are found by the names of
    /// directories and files, as in the library `datasets`. If there are no such files, those converted by the hub are
    /// used.
    ///
    /// # Errors
    /// [`Error::Dataset`] when the data set, subset or split does not exist, or one of several must be selected; the
    /// message lists them. [`Error::Download`] when a download fails.
    pub fn dataset(
        &self,
        name: &str,
        revision: Option<&str>,
        subset: Option<&str>,
        split: Option<&str>,
    ) -> Result<Vec<PathBuf>, Error> {
        if name.split('/').count() != 2 || !name.split('/').all(is_name) {
            return Err(Error::Dataset(format!("hf:{name} is not of the form hf:owner/dataset")));
        }
        if let Some(revision) = revision.filter(|revision| !is_revision(revision)) {
            return Err(Error::Dataset(format!("hf:{name}: {revision:?} is not a branch, tag or commit")));
        }
        let repository = Repository::dataset(name);
        let refuse = |reason: String| repository.not_found(format!("{repository} {reason}"));

        let main = Snapshot::open(self, repository.clone(), revision.unwrap_or(DEFAULT_REVISION))?;
        let card = read_card(&main)?;
        main.remember()?;
        let data: BTreeSet<&str> =
            main.files().iter().map(String::as_str).filter(|f| names::format(f).is_some()).collect();
        // A loading script defines how the original files are read. The converted files do not need it.
        let script = name.split('/').next_back().is_some_and(|name| main.has(&format!("{name}.py")));
        let converted = revision.is_none() && (data.is_empty() || script && card.subsets.is_empty());
        if converted {
            match Snapshot::open(self, repository.clone(), CONVERTED) {
                Ok(snapshot) => {
                    let chosen = choose_converted(snapshot.files(), subset, split).map_err(refuse)?;
                    return deliver(&snapshot, &chosen);
                }
                Err(error @ Error::Download { .. }) => return Err(error),
                // The hub has not converted the data set.
                Err(_) => {}
            }
        }
        if data.is_empty() {
            return Err(main.lacks("Parquet, JSON or CSV files", ""));
        }
        let chosen = choose(&data, &card, subset, split).map_err(refuse)?;
        deliver(&main, &chosen)
    }
}

fn read_card(snapshot: &Snapshot<'_>) -> Result<Card, Error> {
    if !snapshot.has(README) {
        return Ok(Card::default());
    }
    snapshot.fetch([README])?;
    let path = snapshot.directory().join(README);
    let text = read_text(&path, README_LIMIT).map_err(|error| error.to_string());
    let card = text.and_then(|text| Card::parse(&text.unwrap_or_default()));
    card.map_err(|reason| Error::Dataset(format!("{}: {reason}", path.display())))
}

fn deliver(snapshot: &Snapshot<'_>, chosen: &[String]) -> Result<Vec<PathBuf>, Error> {
    if let Some(missing) = names::missing_shard(chosen).filter(|_| snapshot.is_cached()) {
        return Err(snapshot.lacks(&missing, ""));
    }
    let paths = snapshot.fetch(chosen.iter().map(String::as_str))?;
    snapshot.remember()?;
    Ok(paths)
}

/// Selects files by the data set's card or by their names.
fn choose(
    data: &BTreeSet<&str>,
    card: &Card,
    subset: Option<&str>,
    split: Option<&str>,
) -> Result<Vec<String>, String> {
    let splits = if card.subsets.is_empty() {
        if let Some(subset) = subset.filter(|subset| *subset != "default") {
            return Err(format!("has no subset {subset}, and no others"));
        }
        names::splits(data)
    } else {
        let names: Vec<&str> = card.subsets.iter().map(|subset| subset.name.as_str()).collect();
        let default = card.subsets.iter().find(|subset| subset.default).map_or("default", |subset| &subset.name);
        let name = pick("subset", &names, subset, default)?;
        let chosen = card.subsets.iter().find(|subset| subset.name == name);
        chosen.map_or_else(|| Ok(Vec::new()), |subset| patterns::splits(data, subset))?
    };
    pick_split(splits, split)
}

/// Selects files that the hub has converted: `subset/split/0000.parquet`.
fn choose_converted(
    files: &BTreeSet<String>,
    subset: Option<&str>,
    split: Option<&str>,
) -> Result<Vec<String>, String> {
    let parts = |file: &'_ String| -> Option<(String, String)> {
        let (directories, _) = file.rsplit_once('/').filter(|_| file.ends_with(".parquet"))?;
        directories.split_once('/').map(|(subset, split)| (subset.to_owned(), split.to_owned()))
    };
    let subsets: BTreeSet<String> = files.iter().filter_map(parts).map(|(subset, _)| subset).collect();
    let subset = pick("subset", &subsets.iter().map(String::as_str).collect::<Vec<_>>(), subset, "default")?;
    let mut splits: Vec<Split> = Vec::new();
    for file in files {
        let Some((_, split)) = parts(file).filter(|(of, _)| *of == subset) else { continue };
        match splits.last_mut() {
            Some((last, files)) if *last == split => files.push(file.clone()),
            _ => splits.push((split, vec![file.clone()])),
        }
    }
    let wanted = split.unwrap_or(DEFAULT_SPLIT);
    if splits.iter().any(|(split, _)| split.strip_prefix("partial-") == Some(wanted)) {
        return Err(format!("is too large: the hub has converted only a part of its split {wanted}"));
    }
    pick_split(splits, split)
}

fn pick_split(splits: Vec<Split>, wanted: Option<&str>) -> Result<Vec<String>, String> {
    let names: Vec<&str> = splits.iter().map(|(name, _)| name.as_str()).collect();
    let name = pick("split", &names, wanted, DEFAULT_SPLIT)?;
    let files = splits.into_iter().find(|(split, _)| *split == name).map(|(_, files)| files).unwrap_or_default();
    let files = names::of_one_format(files);
    if files.is_empty() { Err(format!("holds no Parquet, JSON or CSV files of its split {name}")) } else { Ok(files) }
}

/// The wanted name; without one, the default or the only name.
fn pick(what: &str, names: &[&str], wanted: Option<&str>, default: &str) -> Result<String, String> {
    let found = match wanted {
        Some(wanted) => names.iter().find(|name| **name == wanted),
        None => names.iter().find(|name| **name == default).or(names.first().filter(|_| names.len() == 1)),
    };
    found.map(|name| (*name).to_owned()).ok_or_else(|| {
        let more = if names.len() > LISTED { format!(" and {} more", names.len() - LISTED) } else { String::new() };
        let listed = names.iter().take(LISTED).copied().collect::<Vec<_>>().join(", ");
        match wanted {
            Some(wanted) => format!("has no {what} {wanted}; there are {listed}{more}"),
            None => format!("has several {what}s, of which one must be named: {listed}{more}"),
        }
    })
}
