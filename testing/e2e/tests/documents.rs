//! What the documents say exists does: links lead somewhere, run files resolve, commands and their options are there.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]
#![allow(missing_docs)]

use ballast_e2e::process;
use ballast_runfile as runfile;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Files with this extension, in the repository's own folders.
fn files(extension: &str) -> Vec<PathBuf> {
    let own = ["docs", "examples", "deploy", "bench"].map(|folder| root().join(folder));
    let mut found: Vec<PathBuf> = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md"].map(|name| root().join(name)).into();
    for folder in own {
        collect(&folder, &mut found);
    }
    found.retain(|path| path.extension().is_some_and(|e| e == extension));
    found
}

fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { collect(&path, found) } else { found.push(path) }
    }
}

/// The folders at the top of the repository.
const FOLDERS: [&str; 12] = [
    ".ci",
    "bench",
    "cli",
    "coordinator",
    "crates",
    "deploy",
    "docs",
    "examples",
    "kernels",
    "proto",
    "testing",
    "worker",
];

/// All files in these folders and at the top.
fn repository() -> Vec<PathBuf> {
    let top = fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<PathBuf> = top.filter(|path| path.is_file() && !path.ends_with(".git")).collect();
    for folder in FOLDERS {
        collect(&root().join(folder), &mut found);
    }
    found
}

/// Markdown files, also those beside the code.
fn pages() -> Vec<PathBuf> {
    repository().into_iter().filter(|path| path.extension().is_some_and(|e| e == "md")).collect()
}

/// Targets of the Markdown links of a text.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
}

/// The parts of a text outside its fenced blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2)
}

/// The anchors that GitHub gives the headings of a text.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    prose(text).flat_map(str::lines).filter(|line| line.starts_with('#')).map(|line| {
        let words = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    })
}

#[test]
fn links_lead_somewhere() {
    let (mut found, mut broken) = (0, Vec::new());
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for link in links(&text).filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            let has_anchor = || anchors(&fs::read_to_string(&target).unwrap()).any(|heading| heading == anchor);
            if !(target.exists() && (anchor.is_empty() || has_anchor())) {
                broken.push(format!("{}: {link}", page.display()));
            }
            found += 1;
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere: {broken:#?}");
    assert!(found > 200, "{found}");
}

/// Paths in the documents that are no part of a checkout: what commands write, and scripts of other projects.
const ELSEWHERE: [&str; 3] = ["deploy/kubernetes/certs", "ballast-gpu/", "convert_lora_to_gguf.py"];

/// A path that begins with one of [`FOLDERS`] must be whole. Of a source file, the end of the path is enough.
#[test]
fn paths_in_the_documents_exist() {
    let files = repository();
    let (mut found, mut missing) = (0, Vec::new());
    // The changelog also speaks of what is gone.
    for page in pages().iter().filter(|page| !page.ends_with("CHANGELOG.md")) {
        let text = fs::read_to_string(page).unwrap();
        let words = prose(&text).flat_map(|part| part.split('`').skip(1).step_by(2)).flat_map(str::split_whitespace);
        for word in words.filter(|word| !ELSEWHERE.iter().any(|path| word.starts_with(path))) {
            // Of a pattern, only the folder is checked.
            let path = word.find(['*', '<', '{']).map_or(word, |end| word[..end].trim_end_matches(|c| c != '/'));
            let exists = if path.split_once('/').is_some_and(|(top, _)| FOLDERS.contains(&top)) {
                root().join(path).exists() || page.with_file_name(path).exists()
            } else if Path::new(path)
                .extension()
                .is_some_and(|e| ["rs", "py", "cu", "sh", "proto"].iter().any(|s| e == *s))
            {
                files.iter().any(|file| file.ends_with(path))
            } else {
                continue;
            };
            if !exists {
                missing.push(format!("{}: {word}", page.display()));
            }
            found += 1;
        }
    }
    assert!(missing.is_empty(), "these paths do not exist: {missing:#?}");
    assert!(found > 100, "{found}");
}

#[test]
fn documents_that_the_code_names_exist() {
    let (mut found, mut missing) = (0, Vec::new());
    // Fixtures are records of other programs and of earlier releases.
    let is_fixture = |file: &Path| file.strip_prefix(root()).unwrap().iter().any(|part| part == "fixtures");
    for file in repository().iter().filter(|file| !is_fixture(file) && !file.ends_with("CHANGELOG.md")) {
        let bytes = fs::read(file).unwrap();
        for word in String::from_utf8_lossy(&bytes).split_whitespace().filter(|word| !word.contains("://")) {
            for (start, _) in word.match_indices("docs/") {
                let path = word[start..].split(|c: char| !c.is_alphanumeric() && !"/._-".contains(c)).next().unwrap();
                if !root().join(path.trim_end_matches('.')).exists() {
                    missing.push(format!("{}: {path}", file.display()));
                }
                found += 1;
            }
        }
    }
    assert!(missing.is_empty(), "these documents do not exist: {missing:#?}");
    assert!(found > 50, "{found}");
}

#[test]
fn every_run_file_resolves() {
    let run_files = files("toml");
    assert!(run_files.len() >= 4, "{run_files:?}");
    for path in run_files {
        let resolved = runfile::load(&path, &[], &[]).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let data = resolved.run.data.train.as_slice();
        // What the container image holds is checked where it comes from.
        let here = |path: &Path| match path.strip_prefix("/usr/share/ballast") {
            Ok(inside) => root().join(inside),
            Err(_) => path.to_owned(),
        };
        let runfile::RunFile { eval, safety, .. } = &resolved.run;
        let others =
            [&eval.heldout, &eval.probes, &safety.prompts, &safety.benign, &safety.replay, &safety.replay_benign];
        for file in data.iter().chain(others.into_iter().flatten()) {
            assert!(here(file).is_file(), "{}: {} is not there", path.display(), file.display());
        }
    }
}

#[test]
fn run_files_in_the_documents_resolve() {
    let folder = tempfile::tempdir().unwrap();
    let mut found = 0;
    for document in files("md") {
        let text = fs::read_to_string(&document).unwrap();
        for block in text.split("```toml\n").skip(1).filter_map(|rest| rest.split_once("```").map(|(block, _)| block)) {
            let path = folder.path().join("run.toml");
            fs::write(&path, block).unwrap();
            runfile::load(&path, &[], &[]).unwrap_or_else(|error| panic!("{}: {error}", document.display()));
            found += 1;
        }
    }
    assert!(found > 0);
}

/// Commands of a document, one on each line of its indented blocks, that begin with `program`; without that word.
fn commands<'a>(text: &'a str, program: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| line.strip_prefix("    ")?.strip_prefix(program)?.strip_prefix(' '))
}

#[test]
fn make_targets_in_the_documents_exist() {
    let makefile = fs::read_to_string(root().join("Makefile")).unwrap();
    let targets: Vec<&str> = makefile.lines().filter_map(|line| line.split_once(':').map(|(name, _)| name)).collect();
    let mut found = 0;
    for document in files("md") {
        let text = fs::read_to_string(&document).unwrap();
        let quoted = text.split('`').skip(1).step_by(2).filter_map(|code| code.strip_prefix("make "));
        for target in commands(&text, "make").chain(quoted).filter_map(|command| command.split_whitespace().next()) {
            assert!(targets.contains(&target), "{}: there is no `make {target}`", document.display());
            found += 1;
        }
    }
    assert!(found > 5, "{found}");
}

/// An echoed command would stand among the lines that a program reads.
#[test]
fn targets_that_print_json_lines_echo_no_command() {
    let makefile = fs::read_to_string(root().join("Makefile")).unwrap();
    let for_programs = ["bench", "recovery", "scale", "simulate", "crash-points"];
    let (mut target, mut continued, mut quiet) = ("", false, 0);
    for line in makefile.lines() {
        match line.strip_prefix('\t') {
            Some(command) if !continued && for_programs.contains(&target) => {
                assert!(command.starts_with('@'), "make {target} echoes {command:?}");
                quiet += 1;
            }
            Some(_) => {}
            None => target = line.split(':').next().unwrap(),
        }
        continued = line.ends_with('\\');
    }
    assert!(quiet >= 10, "{quiet}");
}

#[test]
fn commands_and_options_in_the_documents_exist() {
    let ballast = process::binary().unwrap();
    let mut found = 0;
    for document in files("md") {
        let text = fs::read_to_string(&document).unwrap();
        for words in commands(&text, "ballast").map(|command| command.split_whitespace().collect::<Vec<_>>()) {
            let help_of = |command: &[&str]| {
                let output = Command::new(&ballast).args(command).arg("--help").output().unwrap();
                assert!(output.status.success(), "{}: there is no `ballast {command:?}`", document.display());
                String::from_utf8(output.stdout).unwrap()
            };
            let mut help = help_of(&words[..1]);
            // A command may consist of two words.
            if help.contains("\nCommands:") {
                help = help_of(&words[..2]);
            }
            for option in words.iter().filter(|word| word.starts_with("--")) {
                let option = option.split('=').next().unwrap();
                assert!(help.contains(option), "{}: `ballast {}` has no {option}", document.display(), words[0]);
            }
            found += 1;
        }
    }
    assert!(found > 5, "{found}");
}

#[test]
fn the_plain_twin_differs_only_in_lookahead() {
    let load = |name: &str| runfile::load(&root().join("examples").join(name), &[], &[]).unwrap().run;
    let (mut plain, lookahead) = (load("smollm2-gsm8k-plain.toml"), load("smollm2-gsm8k.toml"));
    assert_eq!(plain.lookahead.mode, runfile::LookAheadMode::Off);
    assert_eq!(lookahead.lookahead.mode, runfile::LookAheadMode::Virtual);
    plain.lookahead = lookahead.lookahead.clone();
    plain.run = lookahead.run.clone();
    assert_eq!(plain, lookahead);
}

/// Its table of crates is in the order in which they build on each other.
#[test]
fn crates_use_each_other_as_the_architecture_says() {
    let architecture = fs::read_to_string(root().join("docs/design/architecture.md")).unwrap();
    let (_, table) = architecture.split_once("## Crates").unwrap();
    let (table, _) = table.split_once("\n\n").map(|(_, rest)| rest.split_once("\n\n").unwrap()).unwrap();
    let mut above: Vec<&str> = Vec::new();
    for row in table.lines().skip(2) {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let (name, listed) = (cells[1], cells[3]);
        let manifest = fs::read_to_string(root().join(name).join("Cargo.toml")).unwrap();
        let (_, dependencies) = manifest.split_once("\n[dependencies]\n").unwrap();
        let dependencies = dependencies.split("\n[").next().unwrap();
        let mut used: Vec<&str> =
            dependencies.lines().filter_map(|line| line.strip_prefix("ballast-")?.split(['.', ' ']).next()).collect();
        if listed == "all above" {
            assert!(used.iter().all(|used| above.contains(used)), "{name} uses {used:?}");
        } else {
            let mut listed: Vec<&str> = listed.split("`, `").filter(|name| !name.is_empty()).collect();
            assert!(listed.iter().all(|listed| above.contains(listed)), "{name} stands above what it uses");
            listed.sort_unstable();
            used.sort_unstable();
            assert_eq!(used, listed, "{name}: its Cargo.toml and docs/design/architecture.md differ");
        }
        above.push(name.rsplit('/').next().unwrap());
    }
    assert!(above.len() > 10);
}
