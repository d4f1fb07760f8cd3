//! `ballast compare`

use crate::args::CompareArgs;
use crate::comparison::{self, Digest, EvaluationEntry};
use crate::evaluation_files::{self, Named};
use crate::screen::{self, Screen};
use anyhow::Context;
use ballast_common::{ErrorCode, Failure, exit, json};
use ballast_safety::page;
use ballast_safety::side_by_side::{Candidate, SideBySide};
use ballast_storage::checkpoint::{LocalStore, Store};
use serde_json::Value;
use std::path::{Path, PathBuf};

pub(super) fn run(args: &CompareArgs, screen: &Screen) -> anyhow::Result<u8> {
    let named = args.runs.iter().map(|path| evaluation_files::read(path)).collect::<Result<Vec<_>, _>>()?;
    let (places, mut digests): (Vec<PathBuf>, Vec<Digest>) = args.runs.iter().zip(&named).filter_map(digest).unzip();
    comparison::tell_apart(&mut digests, &places);
    let mut names = digests.iter().map(|digest| digest.name());
    let candidates = args.runs.iter().zip(&named).map(|(path, named)| match named {
        Named::Run(report) => evaluation_files::run(path, names.next().unwrap_or(&report.run), report),
        Named::Evaluation(candidate) => Ok((**candidate).clone()),
    });
    let candidates = candidates.collect::<Result<Vec<Candidate>, Failure>>()?;
    let side_by_side = SideBySide::of(&candidates);
    let text = if args.json {
        let mut runs = digests.iter();
        let entries =
            named.iter().zip(&candidates).zip(&side_by_side.results).map(|((named, candidate), results)| match named {
                Named::Run(_) => json::value(&runs.next()),
                Named::Evaluation(_) => json::value(&EvaluationEntry {
                    evaluation: &candidate.name,
                    settings: &candidate.settings,
                    results,
                }),
            });
        serde_json::to_string_pretty(&entries.collect::<Vec<Value>>()).context("the comparison as JSON")? + "\n"
    } else {
        let runs = if digests.is_empty() { String::new() } else { comparison::table(&digests) };
        let others = if digests.len() < named.len() {
            comparison::evaluations(&candidates, &side_by_side)
        } else {
            String::new()
        };
        let between = if runs.is_empty() || others.is_empty() { "" } else { "\n" };
        format!("{runs}{between}{others}")
    };
    if let Some(file) = &args.out {
        write(file, &page::compare("Safety and utility side by side", &candidates)?)?;
    }
    screen::print(&text)?;
    if let Some(file) = &args.out {
        screen.note(&format!("the page is in {}", file.display()));
    }
    Ok(exit::DONE)
}

fn digest((path, named): (&PathBuf, &Named)) -> Option<(PathBuf, Digest)> {
    match named {
        Named::Run(report) => Some((path.clone(), Digest::of(report))),
        Named::Evaluation(_) => None,
    }
}

fn write(file: &Path, page: &str) -> Result<(), Failure> {
    let name = file.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| Failure::new(ErrorCode::Usage, format!("--out {}: name a file", file.display())))?;
    let directory = file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    LocalStore::open(directory)?.put(name, page.as_bytes())?;
    Ok(())
}
