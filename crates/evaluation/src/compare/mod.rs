//! Runs and evaluations side by side: their different settings and their results.

mod digest;

pub use digest::{Digest, LAST_STEPS};

use crate::files::results::{self, Named};
use ballast_common::{ErrorCode, Failure, json};
use ballast_safety::page;
use ballast_safety::side_by_side::{Candidate, SideBySide};
use ballast_storage::checkpoint::{LocalStore, Store};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Runs and evaluations, in the order in which they were named.
pub struct Comparison {
    /// Those that are runs.
    pub runs: Vec<Digest>,
    /// All of them.
    pub candidates: Vec<Candidate>,
    /// The results of their models.
    pub side_by_side: SideBySide,
    /// Whether each candidate is a run.
    is_run: Vec<bool>,
}

impl Comparison {
    /// Reads the directories of runs and evaluations, or their reports.
    ///
    /// # Errors
    /// `ReportUnreadable`.
    pub fn read(paths: &[PathBuf]) -> Result<Self, Failure> {
        let named = paths.iter().map(|path| results::read(path)).collect::<Result<Vec<_>, _>>()?;
        let (places, mut runs): (Vec<PathBuf>, Vec<Digest>) = paths.iter().zip(&named).filter_map(digest).unzip();
        digest::tell_apart(&mut runs, &places);
        let mut names = runs.iter().map(|digest| &digest.run);
        let candidates = paths.iter().zip(&named).map(|(path, named)| match named {
            Named::Run(report) => results::run(path, names.next().unwrap_or(&report.run), report),
            Named::Evaluation(candidate) => Ok((**candidate).clone()),
        });
        let candidates = candidates.collect::<Result<Vec<Candidate>, Failure>>()?;
        let is_run = named.iter().map(|named| matches!(named, Named::Run(_))).collect();
        Ok(Self { runs, side_by_side: SideBySide::of(&candidates), candidates, is_run })
    }

    /// An entry for each candidate.
    pub fn to_json(&self) -> Value {
        let mut runs = self.runs.iter();
        let entries = self.is_run.iter().zip(&self.candidates).zip(&self.side_by_side.results);
        entries
            .map(|((is_run, candidate), results)| match is_run {
                true => json::value(&runs.next()),
                false => {
                    let settings: Value =
                        candidate.subject.entries().into_iter().chain(candidate.settings.clone()).collect();
                    serde_json::json!({"evaluation": candidate.name, "settings": settings, "results": results})
                }
            })
            .collect()
    }

    /// Writes the page that shows safety against utility.
    ///
    /// # Errors
    /// `Usage` when the path names no file; `StorageFailed`.
    pub fn write_page(&self, file: &Path) -> Result<(), Failure> {
        let page = page::compare("Safety and utility side by side", &self.candidates)?;
        let name = file.file_name().and_then(|name| name.to_str());
        let name =
            name.ok_or_else(|| Failure::new(ErrorCode::Usage, format!("--out {}: name a file", file.display())))?;
        let directory = file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        LocalStore::open(directory)?.put(name, page.as_bytes())?;
        Ok(())
    }
}

fn digest((path, named): (&PathBuf, &Named)) -> Option<(PathBuf, Digest)> {
    match named {
        Named::Run(report) => Some((path.clone(), Digest::of(report))),
        Named::Evaluation(_) => None,
    }
}
