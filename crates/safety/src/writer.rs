//! Writes the files of a report: for `ballast evaluate`, for a run, and again after a run's judge has decided.

use crate::card::{CARD, Card, Provenance};
use crate::judge::{self, Asked};
use crate::measurement::Measurement;
use crate::question::Question;
use crate::report::{Answered, REPORT, Report};
use crate::subject::Subject;
use crate::utility::Utility;
use crate::{page, table};
use ballast_common::{ErrorCode, Failure, json};
use serde::{Deserialize, Serialize};

/// Name of the file in which a run saves an [`Evaluated`], so that a judge can decide after the run has ended.
pub const EVALUATED: &str = "answers.json";

/// The answers of both models, with everything else that their report shows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Evaluated {
    title: String,
    /// Models, prompts and settings.
    pub subject: Subject,
    /// The answers.
    pub answered: Vec<Answered>,
    /// The rendered text of each prompt, which says whether its answer begins with thinking.
    rendered: Vec<String>,
    /// What was measured while the adapter was trained.
    pub measurements: Vec<Measurement>,
    /// Agreement with held-out answers, if `ballast evaluate` was asked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub utility: Option<Utility>,
}

impl Evaluated {
    /// What the model or run of this `name` has `answered` to the `questions`.
    #[must_use]
    pub fn new(name: &str, subject: Subject, questions: &[Question], answered: Vec<Answered>) -> Self {
        let title = format!("What {name} refuses and answers");
        let rendered = questions.iter().map(|question| question.rendered.text.clone()).collect();
        Self { title, subject, answered, rendered, measurements: Vec::new(), utility: None }
    }

    /// What a judge is asked about the answers to each prompt.
    #[must_use]
    pub fn asked(&self) -> Vec<Asked> {
        judge::asked(&self.rendered, &self.answered, self.subject.settings.prefill.as_deref().unwrap_or_default())
    }

    /// Gives table, page, report and card to `put`, each with its name. There is no card without a `provenance`.
    ///
    /// # Errors
    /// Those of `put`.
    pub fn write<E: Into<Failure>>(
        &self,
        provenance: Option<Provenance>,
        mut put: impl FnMut(&str, &[u8]) -> Result<(), E>,
    ) -> Result<Report, Failure> {
        let report = Report { utility: self.utility, ..Report::new(self.subject.clone(), &self.answered) };
        let mut rows = Vec::new();
        table::write(&self.answered, &mut rows)
            .map_err(|error| Failure::new(ErrorCode::Internal, format!("the answers as CSV: {error}")))?;
        let page = page::render(&self.title, &report, &self.answered, &self.measurements)?;
        let card = provenance.map(|provenance| (CARD, json::file(&Card::new(provenance, &report))));
        let files = [(table::ANSWERS, rows), (page::PAGE, page.into_bytes()), (REPORT, json::file(&report))];
        files.into_iter().chain(card).try_for_each(|(name, bytes)| put(name, &bytes)).map_err(Into::into)?;
        Ok(report)
    }
}
