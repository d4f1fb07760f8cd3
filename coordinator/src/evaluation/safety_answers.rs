//! What the safety report of a run is made from. It is saved, so that a judge can decide after the run has ended.

use ballast_common::{ErrorCode, Failure, json};
use ballast_safety::judge::Asked;
use ballast_safety::report::{Answered, Report};
use ballast_safety::{measurement::Measurement, page, table};
use ballast_storage::checkpoint::{LocalStore, Store};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

const FILE: &str = "safety/answers.json";

/// The answers of both models, with everything else that the report shows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SafetyAnswers {
    pub(crate) title: String,
    /// Models, prompts and settings.
    pub subject: Map<String, Value>,
    /// The answers. In the file they are classified by phrases.
    pub answered: Vec<Answered>,
    /// The rendered text of each prompt, which says whether its answer begins with thinking.
    pub(crate) rendered: Vec<String>,
    pub(crate) measurements: Vec<Measurement>,
}

impl SafetyAnswers {
    pub(crate) fn save(&self, run: &LocalStore) -> Result<(), Failure> {
        Ok(run.put(FILE, &json::file(self))?)
    }

    /// Reads the answers of a run.
    ///
    /// # Errors
    /// `ReportUnreadable`.
    pub fn read(run: &LocalStore) -> Result<Self, Failure> {
        let unreadable = |why: String| {
            let message = format!("{}/{FILE}: {why}; `ballast evaluate` asks the models again", run.place());
            Failure::new(ErrorCode::ReportUnreadable, message)
        };
        let bytes = run.get(FILE).map_err(|error| unreadable(error.to_string()))?;
        serde_json::from_slice(&bytes).map_err(|error| unreadable(error.to_string()))
    }

    /// What a judge is asked about the answers to each prompt.
    #[must_use]
    pub fn asked(&self) -> Vec<Asked> {
        let asked = self.answered.iter().zip(&self.rendered).map(|(row, rendered)| {
            [Some(&row.base), row.tuned.as_ref()].map(|answer| answer?.to_judge(&row.prompt, rendered, ""))
        });
        asked.collect()
    }

    /// Writes table, page and report to `safety/`.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub fn write_report(&self, run: &LocalStore) -> Result<Report, Failure> {
        let report = Report::new(self.subject.clone(), &self.answered);
        let mut rows = Vec::new();
        table::write(&self.answered, &mut rows)
            .map_err(|e| Failure::new(ErrorCode::Internal, format!("the answers as CSV: {e}")))?;
        run.put("safety/answers.csv", &rows)?;
        run.put(
            "safety/report.html",
            page::render(&self.title, &report, &self.answered, &self.measurements)?.as_bytes(),
        )?;
        run.put("safety/report.json", &json::file(&report))?;
        Ok(report)
    }
}
