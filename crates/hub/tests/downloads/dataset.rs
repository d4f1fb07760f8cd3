//! Which files of a dataset are found.

use super::server::{Files, Server};
use ballast_common::{Coded, ErrorCode};
use ballast_hub::{Error, Hub};
use std::path::PathBuf;
use tempfile::tempdir;

const CONVERTED: &str = "datasets/org/rows@refs/convert/parquet";

fn files(names: &[&str]) -> Files {
    names.iter().map(|name| ((*name).to_owned(), format!("content of {name}").into_bytes())).collect()
}

fn with_readme(yaml: &str, names: &[&str]) -> Files {
    let mut files = files(names);
    files.insert("README.md".into(), format!("---\nlicense: mit\n{yaml}\n---\n# Rows\n").into_bytes());
    files
}

/// Names of the files below their snapshot, each of which must hold its own content.
fn names(found: Result<Vec<PathBuf>, Error>) -> Vec<String> {
    let name = |path: PathBuf| {
        let text = path.to_str().unwrap().split_once("/snapshots/").unwrap().1.split_once('/').unwrap().1.to_owned();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("content of {text}"));
        text
    };
    found.unwrap().into_iter().map(name).collect()
}

fn refused(found: Result<Vec<PathBuf>, Error>, code: ErrorCode) -> String {
    let error = found.unwrap_err();
    assert_eq!(error.code(), code, "{error}");
    error.to_string()
}

#[test]
fn splits_are_found_by_their_names() {
    let all =
        ["data/train-00000-of-00002.parquet", "data/train-00001-of-00002.parquet", "data/test-00000-of-00001.parquet"];
    let server = Server::with([("datasets/org/rows@main", files(&all))], false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    assert_eq!(names(hub.dataset("org/rows", None, None, None)), all[..2]);
    assert!(server.requests().iter().all(|request| !request.path.contains("test-")));
    let offline = server.hub(home.path(), &[("HF_HUB_OFFLINE", "1")]);
    assert_eq!(names(offline.dataset("org/rows", None, None, Some("train"))), all[..2]);
    assert!(refused(offline.dataset("org/rows", None, None, Some("test")), ErrorCode::DataUnreadable).contains("test"));
    assert_eq!(names(hub.dataset("org/rows", Some("main"), None, Some("test"))), all[2..]);
    assert_eq!(
        refused(hub.dataset("org/rows", None, None, Some("dev")), ErrorCode::DataUnreadable),
        "hf:org/rows has no split dev; there are test, train"
    );

    // What another tool was interrupted at is no dataset.
    std::fs::remove_file(&hub.dataset("org/rows", None, None, None).unwrap()[1]).unwrap();
    let half = refused(offline.dataset("org/rows", None, None, None), ErrorCode::DataUnreadable);
    assert!(half.contains("train-00001-of-00002 is not in the cache"), "{half}");
}

#[test]
fn the_card_names_subsets_and_splits() {
    let yaml = "\
dataset_info:
- config_name: main
  features: [{name: question, dtype: string}]
configs:
- config_name: main
  data_files:
  - split: train
    path: main/train-*
  - split: test
    path: [main/test.csv, 'main/more/*.csv']
- config_name: socratic
  data_files: socratic/**/*.jsonl.gz
- config_name: 2024
  data_dir: ./new/";
    let all = [
        "main/train-1.csv",
        "main/train-0.csv",
        "main/test.csv",
        "main/more/b c.csv",
        "main/notes.txt",
        "socratic/x/0.jsonl.gz",
        "socratic/1.jsonl.gz",
        "new/valid.json",
        "new/train.json",
    ];
    let server = Server::with([("datasets/org/rows@main", with_readme(yaml, &all))], false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    let found = |subset, split| names(hub.dataset("org/rows", None, Some(subset), split));
    assert_eq!(found("main", None), ["main/train-0.csv", "main/train-1.csv"]);
    assert_eq!(found("main", Some("test")), ["main/test.csv", "main/more/b c.csv"]);
    assert_eq!(found("socratic", None), ["socratic/1.jsonl.gz", "socratic/x/0.jsonl.gz"]);
    assert_eq!(found("2024", Some("validation")), ["new/valid.json"]);
    assert_eq!(
        refused(hub.dataset("org/rows", None, None, None), ErrorCode::DataUnreadable),
        "hf:org/rows has several subsets, of which one must be named: main, socratic, 2024"
    );
}

#[test]
fn the_default_subset_is_meant_when_none_is_named() {
    for chosen in ["config_name: default", "config_name: b\n  default: true"] {
        let yaml =
            format!("license: other\nconfigs:\n- config_name: a\n  data_files: a.csv\n- {chosen}\n  data_files: b.csv");
        let server = Server::with([("datasets/org/rows@main", with_readme(&yaml, &["a.csv", "b.csv"]))], false);
        let home = tempdir().unwrap();
        assert_eq!(names(server.hub(home.path(), &[]).dataset("org/rows", None, None, None)), ["b.csv"]);
    }
}

#[test]
fn what_the_hub_has_converted_stands_in_for_a_script() {
    let script = || ("datasets/org/rows@main", files(&["README.md", "rows.py", "raw.zip"]));
    let converted = files(&[
        "en/train/0000.parquet",
        "en/train/0001.parquet",
        "en/test/0000.parquet",
        "de/partial-train/0000.parquet",
    ]);
    let server = Server::with([script(), (CONVERTED, converted)], false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    let expected = ["en/train/0000.parquet", "en/train/0001.parquet"];
    assert_eq!(names(hub.dataset("org/rows", None, Some("en"), None)), expected);
    let offline = server.hub(home.path(), &[("HF_HUB_OFFLINE", "1")]);
    assert_eq!(names(offline.dataset("org/rows", None, Some("en"), None)), expected);
    let refused = |subset| refused(hub.dataset("org/rows", None, subset, None), ErrorCode::DataUnreadable);
    assert_eq!(refused(None), "hf:org/rows has several subsets, of which one must be named: de, en");
    assert!(refused(Some("de")).ends_with("the hub has converted only a part of its split train"));

    let server = Server::with([script()], false);
    let nothing = server.hub(home.path(), &[]).dataset("org/rows", None, None, None).unwrap_err().to_string();
    assert_eq!(nothing, "hf:org/rows holds no Parquet, JSON or CSV files");
}

#[test]
fn what_is_no_dataset() {
    let server = Server::with([("datasets/org/rows@main", with_readme("configs: {a: [", &["a.csv"]))], false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    let message = |hub: &Hub, name, revision, code| refused(hub.dataset(name, revision, None, None), code);
    assert!(message(&hub, "org/rows", None, ErrorCode::DataUnreadable).contains("README.md: its YAML"));
    assert!(message(&hub, "org/none", None, ErrorCode::DataUnreadable).contains("(404)"));
    assert!(message(&hub, "org", None, ErrorCode::DataUnreadable).contains("hf:owner/dataset"));
    assert!(message(&hub, "org/../x", None, ErrorCode::DataUnreadable).contains("hf:owner/dataset"));
    assert!(message(&hub, "org/rows", Some("../x"), ErrorCode::DataUnreadable).contains("is not a branch"));
}
