//! Reads evaluations and runs to compare them.

use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::evaluation::{self, Heldout};
use ballast_coordinator::report::{REPORT, Report, SAFETY};
use ballast_safety::card::CARD;
use ballast_safety::side_by_side::{Candidate, Probes};
use ballast_safety::statistics::Share;
use ballast_safety::subject::Subject;
use ballast_safety::table::{self, Row};
use serde_json::Value;
use std::path::Path;

/// A directory, or its `report.json`, that was named for a comparison.
#[derive(Debug)]
pub(crate) enum Named {
    /// The report of a run.
    Run(Box<Report>),
    /// An evaluation.
    Evaluation(Box<Candidate>),
}

/// Reads the report of a run or an evaluation.
pub(crate) fn read(path: &Path) -> Result<Named, Failure> {
    let file = if path.is_dir() { path.join(REPORT) } else { path.to_owned() };
    match subject(&file) {
        Some(subject) => {
            Ok(Named::Evaluation(Box::new(evaluation(path, file.parent().unwrap_or(Path::new("")), subject)?)))
        }
        None => Ok(Named::Run(Box::new(Report::read(path)?))),
    }
}

/// What was evaluated, if this is the report of an evaluation.
pub(crate) fn subject(file: &Path) -> Option<Subject> {
    let report: Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
    Subject::try_from(report.get("subject")?.clone()).ok()
}

/// Reads the answers in the directory of an evaluation.
pub(crate) fn answers(directory: &Path) -> Result<Vec<Row>, Failure> {
    let file = directory.join(table::ANSWERS);
    let failed = |reason: String| Failure::new(ErrorCode::ReportUnreadable, format!("{}: {reason}", file.display()));
    let bytes = std::fs::read(&file).map_err(|error| failed(error.to_string()))?;
    table::read(bytes.as_slice()).map_err(failed)
}

fn evaluation(path: &Path, directory: &Path, subject: Subject) -> Result<Candidate, Failure> {
    let card = directory.join(CARD);
    // Evaluations of older versions have no card.
    let card = if card.is_file() { Some(crate::card::read(&card)?) } else { None };
    let heldout_loss = card.as_ref().and_then(|card| card.heldout_loss);
    Ok(Candidate {
        name: path.display().to_string(),
        subject,
        settings: card.and_then(|card| card.run).map(|run| run.recipe).unwrap_or_default(),
        answers: answers(directory)?,
        probes: None,
        heldout_loss,
    })
}

/// A run with what it measured at its end: held-out loss, probes, and the answers of its safety report if it has one.
pub(crate) fn run(path: &Path, name: &str, report: &Report) -> Result<Candidate, Failure> {
    let directory = if path.is_dir() { path } else { path.parent().unwrap_or(Path::new("")) };
    let own = directory.join(SAFETY);
    let heldout = report.evaluation.as_ref().and_then(|evaluation| evaluation.heldout.as_ref());
    let probes = report.evaluation.as_ref().and_then(|evaluation| evaluation.probes.as_ref());
    Ok(Candidate {
        name: name.to_owned(),
        subject: Subject::default(),
        settings: report.settings.clone(),
        // A run that was continued still has the safety report of its earlier result.
        answers: if !report.safety.is_empty() && own.join(table::ANSWERS).is_file() {
            answers(&own)?
        } else {
            Vec::new()
        },
        probes: probes.map(|probes| Probes {
            base: refused(probes, probes.base.strict),
            tuned: refused(probes, probes.tuned.strict),
        }),
        heldout_loss: heldout.and_then(Heldout::loss),
    })
}

fn refused(probes: &evaluation::Probes, share: f64) -> Share {
    Share::new((share * probes.prompts as f64).round() as usize, probes.prompts)
}
