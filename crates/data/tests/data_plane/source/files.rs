//! Files, folders and patterns, and how the text in a file may be written.

use super::{PAIR, auto, read_bytes, read_named, rows_of, texts};
use ballast_data::Place;
use ballast_data::row::Role::{Assistant, User};
use ballast_data::source::{Inputs, local_files};
use ballast_runfile::{Dataset, Paths, RunFile};
use std::cell::RefCell;
use std::path::{Path, PathBuf};

#[test]
fn json_may_stand_over_several_lines_and_within_an_object() {
    let lines = PAIR.replace(", ", ",\n  ").replace('{', "{\n  ");
    for (text, count) in [
        (lines.clone(), 1),
        (format!("{lines}\n{lines}\n"), 2),
        (format!("{{\"version\": 1, \"data\": [{PAIR}, {PAIR}]}}"), 2),
        (format!("{{\"data\": [\n{lines},\n{PAIR}\n]\n}}\n"), 2),
        (format!("{PAIR}\r{PAIR}\r"), 2),
        ("{\"data\": []}".into(), 0),
    ] {
        let rows = rows_of(&text);
        assert_eq!(rows.len(), count, "{text}");
        assert!(rows.iter().all(|row| texts(row) == [(User, "p"), (Assistant, "c")]), "{text}");
    }
}

#[test]
fn utf_16_is_read_with_its_mark_and_without() {
    let text = format!("{}\r\n{PAIR}\r\n", PAIR.replace("\"p\"", "\"Où ? 🙂\""));
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [[&[0xFF, 0xFE], &little[..]].concat(), [&[0xFE, 0xFF], &big[..]].concat(), little.clone(), big] {
        let (rows, _) = read_bytes(&bytes, auto()).unwrap();
        assert_eq!(texts(&rows[0]), [(User, "Où ? 🙂"), (Assistant, "c")]);
        assert_eq!(rows[1].origin.place, Place::Line(2));
    }
    // Half of a character that needs two.
    let half = [&[0xFF, 0xFE, 0x00, 0xD8], &little[..]].concat();
    assert!(read_bytes(&half, auto()).unwrap_err().to_string().ends_with("it is not valid UTF-16"));
}

#[test]
fn a_text_is_cut_into_paragraphs_or_else_into_lines() {
    let samples = |text: &str| {
        let (rows, _) = read_named("a.txt", text.as_bytes(), auto()).unwrap();
        let places = rows.iter().map(|row| row.origin.place).collect::<Vec<_>>();
        (rows.into_iter().map(|mut row| row.messages.remove(0).content).collect::<Vec<_>>(), places)
    };
    let (texts, places) = samples("\n\nQ: 1?\r\nA: 2\r\n\r\n \r\n  Q: 3?\r\nA: 4");
    assert_eq!(texts, ["Q: 1?\nA: 2", "  Q: 3?\nA: 4"]);
    assert_eq!(places, [Place::Line(3), Place::Line(7)]);
    assert_eq!(samples("one\ntwo\n\n").0, ["one", "two"]);
    assert_eq!(
        samples("one\rtwo\r\rthree\r"),
        (vec!["one\ntwo".into(), "three".into()], vec![Place::Line(1), Place::Line(4)])
    );
    assert_eq!(samples("").0, [""; 0]);
    assert_eq!(samples(&format!("{{\"text\": \"{}\"}}", "t")).0, ["t"]);
}

fn names(files: &[std::path::PathBuf]) -> Vec<String> {
    files.iter().map(|file| file.file_name().unwrap().to_string_lossy().into_owned()).collect()
}

#[test]
fn a_folder_stands_for_its_data_files_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str| std::fs::write(folder.path().join(name), PAIR).unwrap();
    let refusal = || local_files(folder.path()).unwrap_err().to_string();
    assert!(refusal().contains("the folder holds no data file"), "{}", refusal());
    ["README.md", "manifest.json", ".hidden.jsonl", "rows.jsonl~"].iter().for_each(|name| write(name));
    std::fs::create_dir(folder.path().join("more.json")).unwrap();
    assert!(refusal().contains("the folder holds no data file"), "{}", refusal());
    write("notes.txt");
    assert_eq!(names(&local_files(folder.path()).unwrap()), ["notes.txt"]);
    ["b.jsonl", "a.JSON", "c.csv.gz"].iter().for_each(|name| write(name));
    assert_eq!(names(&local_files(folder.path()).unwrap()), ["a.JSON", "b.jsonl", "c.csv.gz"]);
    // Which of them are to be learned the folder does not say.
    write("test.jsonl");
    assert!(refusal().contains("rows of several splits (a.JSON, b.jsonl, c.csv.gz, test.jsonl)"), "{}", refusal());
}

#[test]
fn folders_of_arrow_files_and_spreadsheets_are_refused_with_a_way_out() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("data-00000-of-00001.arrow"), b"ARROW1").unwrap();
    assert!(local_files(folder.path()).unwrap_err().to_string().contains("to_parquet"));
    for (name, bytes, way) in [
        ("rows.xlsx", b"PK\x03\x04\x14\x00".as_slice(), "save the sheet as \"CSV UTF-8\""),
        ("rows.jsonl.bz2", b"BZh91AY&SY", "compress it with gzip or Zstandard"),
        ("rows.json.xz", b"\xFD7zXZ\x00", "compress it with gzip or Zstandard"),
    ] {
        let error = read_named(name, bytes, auto()).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(way), "{error}");
    }
}

#[test]
fn data_sets_of_the_hub_are_downloaded_in_the_part_that_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let local = folder.path().join("a.jsonl");
    std::fs::write(&local, PAIR).unwrap();
    let mut run = RunFile::default();
    run.data.train = Paths::Many(vec![local.clone(), "hf:a/b@v1?subset=s".into()]);
    run.eval.heldout = Some("hf:a/b@v1?subset=s".into());
    run.eval.probes = Some("hf:a/c?split=harmless".into());
    let asked = RefCell::new(Vec::new());
    let download = |dataset: &Dataset| {
        let part = dataset.split.as_deref().unwrap_or("train");
        asked.borrow_mut().push((dataset.name.clone(), dataset.revision.clone(), dataset.subset.clone()));
        Ok(vec![PathBuf::from(format!("/hub/{}/{part}.parquet", dataset.name))])
    };
    let inputs = Inputs::find(&run, &download).unwrap();
    assert_eq!(inputs.train, [local.clone(), "/hub/a/b/train.parquet".into()]);
    assert_eq!(inputs.heldout, Some(vec!["/hub/a/b/test.parquet".into()]));
    assert_eq!(inputs.probes, Some(vec!["/hub/a/c/harmless.parquet".into()]));
    assert_eq!(inputs.key_of(Path::new("/hub/a/b/test.parquet")), Some("eval.heldout"));
    let part = ("a/b".to_owned(), Some("v1".to_owned()), Some("s".to_owned()));
    assert_eq!(asked.take(), [part.clone(), part, ("a/c".to_owned(), None, None)]);
    // What is on this machine is looked for before anything is downloaded.
    std::fs::remove_file(&local).unwrap();
    assert_eq!(Inputs::find(&run, &download).unwrap_err().file(), Some(local.as_path()));
    assert!(asked.take().is_empty());
    run.data.train = Paths::Many(vec!["hf:a/b".into(), "hf:a/b?split=train".into()]);
    let error = Inputs::find(&run, &download).unwrap_err();
    assert!(error.to_string().contains("twice") && error.file() == Some(Path::new("hf:a/b?split=train")), "{error}");
}

#[test]
fn a_pattern_stands_for_the_files_that_match() {
    let folder = tempfile::tempdir().unwrap();
    let inner = folder.path().join("run [1]");
    std::fs::create_dir(&inner).unwrap();
    ["b.jsonl", "a.jsonl", "c.csv", "odd*.jsonl"]
        .iter()
        .for_each(|name| std::fs::write(inner.join(name), PAIR).unwrap());
    assert_eq!(names(&local_files(&inner.join("?.jsonl")).unwrap()), ["a.jsonl", "b.jsonl"]);
    assert_eq!(names(&local_files(&inner.join("odd*.jsonl")).unwrap()), ["odd*.jsonl"]);
    assert!(local_files(&inner.join("*.parquet")).unwrap_err().to_string().ends_with("no file matches the pattern"));
    assert!(local_files(Path::new("no/such.jsonl")).unwrap_err().to_string().contains("No such file"));
}
