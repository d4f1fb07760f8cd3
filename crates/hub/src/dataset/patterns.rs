//! Resolves the file patterns in a data set's card.

use super::card::{Entry, Subset};
use super::{DEFAULT_SPLIT, Split, names};
use glob::{MatchOptions, Pattern};
use std::collections::BTreeSet;

const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// The splits of a subset in the card's order; each file occurs once.
pub(super) fn splits(data: &BTreeSet<&str>, subset: &Subset) -> Result<Vec<Split>, String> {
    let directory = subset.data_dir.as_deref().map(|path| path.trim_start_matches("./").trim_matches('/'));
    let directory = directory.filter(|path| !path.is_empty()).map(|path| format!("{path}/")).unwrap_or_default();
    let Some(entries) = &subset.data_files else {
        let within: BTreeSet<&str> = data.iter().filter_map(|file| file.strip_prefix(&*directory)).collect();
        let found = names::splits(&within).into_iter();
        let whole = |file: String| format!("{directory}{file}");
        return Ok(found.map(|(split, files)| (split, files.into_iter().map(whole).collect())).collect());
    };
    let mut splits: Vec<Split> = Vec::new();
    for entry in entries.as_slice() {
        let (split, patterns) = match entry {
            Entry::Pattern(pattern) => (DEFAULT_SPLIT, std::slice::from_ref(pattern)),
            Entry::Split { split, path } => (split.as_str(), path.as_slice()),
        };
        let at = splits.iter().position(|(name, _)| name == split).unwrap_or_else(|| {
            splits.push((split.to_owned(), Vec::new()));
            splits.len() - 1
        });
        for pattern in patterns {
            let found = matching(data, &format!("{directory}{}", pattern.trim_start_matches("./")))?;
            let Some((_, files)) = splits.get_mut(at) else { continue };
            let new: Vec<String> = found.into_iter().filter(|file| !files.contains(file)).collect();
            files.extend(new);
        }
    }
    Ok(splits)
}

fn matching(data: &BTreeSet<&str>, text: &str) -> Result<Vec<String>, String> {
    if data.contains(text) {
        return Ok(vec![text.to_owned()]);
    }
    let pattern = Pattern::new(text).map_err(|e| format!("names its files by {text:?}, which is no pattern: {e}"))?;
    // Hidden files only match if the pattern contains hidden names too.
    let hidden = |path: &str| path.split('/').filter(|part| part.starts_with('.') || part.starts_with("__")).count();
    let meant = |file: &&&str| pattern.matches_with(file, OPTIONS) && hidden(file) == hidden(text);
    Ok(data.iter().filter(meant).map(|file| (*file).to_owned()).collect())
}
