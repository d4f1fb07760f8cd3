//! Detects splits and formats from the names of directories and files, with the rules of the library `datasets`.

use super::{DEFAULT_SPLIT, Split};
use std::collections::{BTreeMap, BTreeSet};

/// Splits with the words that indicate them.
const WORDS: [(&str, &[&str]); 3] = [
    ("train", &["train", "training"]),
    ("validation", &["validation", "valid", "dev", "val"]),
    ("test", &["test", "testing", "eval", "evaluation"]),
];
/// Files that describe a data set and contain no rows.
const ABOUT: [&str; 4] = ["config.json", "dataset_info.json", "dataset_infos.json", "dataset_dict.json"];
const COMPRESSED: [&str; 4] = [".gz", ".zst", ".bz2", ".xz"];

/// Data formats. Of equally frequent ones the last is preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    Tsv,
    Csv,
    Json,
    Parquet,
}

/// The format of a data file from its name.
pub(super) fn format(path: &str) -> Option<Format> {
    let name = path.rsplit('/').next().filter(|name| !ABOUT.contains(name))?.to_ascii_lowercase();
    let packed = COMPRESSED.iter().find_map(|ending| name.strip_suffix(ending));
    match packed.unwrap_or(&name).rsplit_once('.')?.1 {
        "parquet" => Some(Format::Parquet),
        "json" | "jsonl" | "ndjson" => Some(Format::Json),
        "csv" => Some(Format::Csv),
        "tsv" => Some(Format::Tsv),
        _ => None,
    }
}

/// Keeps the files in the most frequent format: several formats often contain the same rows.
pub(super) fn of_one_format(mut files: Vec<String>) -> Vec<String> {
    let count = |format: Format| files.iter().filter(|file| self::format(file) == Some(format)).count();
    let most = [Format::Tsv, Format::Csv, Format::Json, Format::Parquet].into_iter().max_by_key(|f| (count(*f), *f));
    files.retain(|file| self::format(file) == most);
    files
}

/// The splits of a data set without a list of files: from shards such as `data/train-00000-of-00002.parquet`, otherwise
/// from directory names, otherwise from file names. If no name indicates a split, all files are `train`.
pub(super) fn splits(data: &BTreeSet<&str>) -> Vec<Split> {
    let visible = |file: &&&str| !file.split('/').any(|part| part.starts_with('.') || part.starts_with("__"));
    let data: Vec<&str> = data.iter().filter(visible).copied().collect();
    let mut sharded: Vec<Split> = Vec::new();
    for file in &data {
        let Some((split, ..)) = file.strip_prefix("data/").filter(|name| !name.contains('/')).and_then(shard) else {
            continue;
        };
        match sharded.iter_mut().find(|(name, _)| name == split) {
            Some((_, files)) => files.push((*file).to_owned()),
            None => sharded.push((split.to_owned(), vec![(*file).to_owned()])),
        }
    }
    if !sharded.is_empty() {
        return sharded;
    }
    let directories =
        |file: &str| file.rsplit_once('/').map(|(above, _)| above.split('/').map(str::to_owned).collect());
    let file_name = |file: &str| file.rsplit('/').next().map(|name| vec![name.to_owned()]);
    let by = |parts: &dyn Fn(&str) -> Option<Vec<String>>| -> Vec<Split> {
        let of = |words: &[&str]| {
            let named = |file: &&&str| parts(file).unwrap_or_default().iter().any(|part| speaks_of(part, words));
            data.iter().filter(named).map(|file| (*file).to_owned()).collect::<Vec<_>>()
        };
        let found = WORDS.iter().map(|(split, words)| ((*split).to_owned(), of(words)));
        found.filter(|(_, files)| !files.is_empty()).collect()
    };
    let found = Some(by(&directories)).filter(|found| !found.is_empty()).unwrap_or_else(|| by(&file_name));
    if found.is_empty() {
        return vec![(DEFAULT_SPLIT.to_owned(), data.into_iter().map(str::to_owned).collect())];
    }
    found
}

/// Whether one of the words occurs in a name, separated by characters that are not letters.
fn speaks_of(name: &str, words: &[&str]) -> bool {
    name.split(|c: char| matches!(c, '-' | '.' | '_' | ' ') || c.is_ascii_digit()).any(|word| words.contains(&word))
}

/// Splits `train-00003-of-00008.parquet` into the name before the numbers, and the numbers.
fn shard(name: &str) -> Option<(&str, usize, usize)> {
    let (start, rest) = name.split_once("-of-")?;
    let (split, number) = start.rsplit_once('-')?;
    let of = rest.get(..5)?;
    let is_number = |text: &str| text.len() == 5 && text.bytes().all(|b| b.is_ascii_digit());
    (is_number(number) && is_number(of)).then(|| Some((split, number.parse().ok()?, of.parse().ok()?)))?
}

/// The name of a missing shard, from the names of the others.
pub(super) fn missing_shard(files: &[String]) -> Option<String> {
    let mut series: BTreeMap<(&str, &str, usize), BTreeSet<usize>> = BTreeMap::new();
    for file in files {
        let (directory, name) = file.rsplit_once('/').unwrap_or(("", file));
        if let Some((split, number, of)) = shard(name) {
            series.entry((directory, split, of)).or_default().insert(number);
        }
    }
    series.into_iter().find_map(|((_, split, of), there)| {
        let missing = (0..of).find(|number| !there.contains(number))?;
        Some(format!("{split}-{missing:05}-of-{of:05}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[&str]) -> Vec<(String, String)> {
        let data = files.iter().copied().filter(|file| format(file).is_some()).collect();
        splits(&data).into_iter().map(|(split, files)| (split, files.join(" "))).collect()
    }

    fn expect(files: &[&str], expected: &[(&str, &str)]) {
        let expected: Vec<_> = expected.iter().map(|(s, f)| ((*s).to_owned(), (*f).to_owned())).collect();
        assert_eq!(found(files), expected);
    }

    // Layouts from the guide https://huggingface.co/docs/datasets/repository_structure.
    #[test]
    fn splits_are_known_by_shards_directories_or_files() {
        expect(&["README.md", "dataset.csv"], &[("train", "dataset.csv")]);
        expect(&["a/b.json", "c.json"], &[("train", "a/b.json c.json")]);
        expect(&["train.csv", "test.csv"], &[("train", "train.csv"), ("test", "test.csv")]);
        expect(
            &["my_valid-2.jsonl.gz", "x-training.jsonl"],
            &[("train", "x-training.jsonl"), ("validation", "my_valid-2.jsonl.gz")],
        );
        expect(
            &["data/train/0.csv", "data/train/test.csv", "data/eval_1/0.csv", "notes.csv"],
            &[("train", "data/train/0.csv data/train/test.csv"), ("test", "data/eval_1/0.csv")],
        );
        expect(
            &["data/random-00000-of-00001.parquet", "data/train_sft-00000-of-00001-a1.parquet", "extra/train.csv"],
            &[
                ("random", "data/random-00000-of-00001.parquet"),
                ("train_sft", "data/train_sft-00000-of-00001-a1.parquet"),
            ],
        );
        // No word indicates a split.
        expect(&["contrast.csv", "latest.csv", "brain.csv"], &[("train", "brain.csv contrast.csv latest.csv")]);
        expect(&[".cache/train.csv", "__old/train.csv", "a.csv"], &[("train", "a.csv")]);
    }

    #[test]
    fn formats_are_known_by_endings() {
        for (name, expected) in [
            ("a/b.PARQUET", Some(Format::Parquet)),
            ("b.jsonl.zst", Some(Format::Json)),
            ("b.tsv.gz", Some(Format::Tsv)),
            ("README.md", None),
            ("data/dataset_infos.json", None),
            ("b.gz", None),
            ("b", None),
        ] {
            assert_eq!(format(name), expected, "{name}");
        }
        let kept = |files: &[&str]| of_one_format(files.iter().map(|file| (*file).to_owned()).collect()).join(" ");
        assert_eq!(kept(&["a.jsonl", "a.parquet"]), "a.parquet");
        assert_eq!(kept(&["a.csv", "b.csv", "a.parquet"]), "a.csv b.csv");
    }

    #[test]
    fn a_missing_shard_is_noticed() {
        let missing = |files: &[&str]| missing_shard(&files.iter().map(|file| (*file).to_owned()).collect::<Vec<_>>());
        assert_eq!(missing(&["d/train-00000-of-00002.parquet", "d/train-00001-of-00002.parquet", "x.csv"]), None);
        let one = missing(&["d/train-00000-of-00003-ab.parquet", "d/train-00002-of-00003-cd.parquet"]);
        assert_eq!(one.as_deref(), Some("train-00001-of-00003"));
    }
}
