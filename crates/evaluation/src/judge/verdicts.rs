//! Saves each verdict immediately, so that no judge is asked twice.

use crate::files::lines::Lines;
use ballast_common::{Failure, json};
use ballast_safety::judge::{Exchange, Reply, Rubric};
use ballast_storage::checkpoint::sha256_hex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::path::Path;

const VERDICTS: &str = "verdicts.jsonl";

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct Saved {
    /// The hash of the question.
    question: String,
    #[serde(flatten)]
    reply: Reply,
}

/// The file `verdicts.jsonl`.
#[derive(Debug)]
pub(super) struct Verdicts {
    lines: Lines,
    replies: HashMap<String, Reply>,
}

impl Verdicts {
    /// Opens the verdicts of a directory, or creates both.
    ///
    /// # Errors
    /// `StorageFailed`, `ReportUnreadable`.
    pub(super) fn open(directory: &Path) -> Result<Self, Failure> {
        let (lines, saved) = Lines::open(directory, VERDICTS)?;
        let mut replies = HashMap::new();
        for line in saved {
            let Saved { question, reply } = serde_json::from_str(&line).map_err(|error| lines.damaged(&error))?;
            replies.insert(question, reply);
        }
        Ok(Self { lines, replies })
    }

    /// Saves replies durably, by the hashes of their questions.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub(super) fn add(&mut self, replies: Vec<(String, Reply)>) -> Result<(), Failure> {
        let saved = replies.into_iter().map(|(question, reply)| Saved { question, reply }).collect::<Vec<_>>();
        self.lines.add(&saved)?;
        self.replies.extend(saved.into_iter().map(|Saved { question, reply }| (question, reply)));
        Ok(())
    }

    /// The reply to the question with this hash.
    pub(super) fn get(&self, question: &str) -> Option<&Reply> {
        self.replies.get(question)
    }
}

/// Identifies a question: the judge, what it is asked, the prompt and the answer.
pub(super) fn hash(judge: &str, rubric: Rubric, exchange: &Exchange) -> String {
    sha256_hex(json::line(&(judge, rubric.name(), rubric.messages(exchange))).as_bytes())
}
