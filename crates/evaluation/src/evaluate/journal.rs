//! Saves answers immediately, so that an interrupted evaluation can be continued.

use crate::files::lines::Lines;
use ballast_common::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs;
use std::path::Path;

const JOURNAL: &str = "answers.jsonl";

/// An answer of one of the models.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The index of the prompt.
    pub(super) prompt: usize,
    /// Whether it is from the tuned model.
    pub(super) tuned: bool,
    /// The text.
    pub(super) text: String,
}

/// The loss of one of the models on a held-out row.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Loss {
    /// The index of the row.
    pub(super) row: usize,
    /// Whether it is from the tuned model.
    pub(super) tuned: bool,
    /// The sum over its tokens, in nats.
    pub(super) sum: f64,
    /// The number of these tokens.
    pub(super) tokens: usize,
}

/// A line of the file after the first.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Answer(Saved),
    Loss(Loss),
}

/// The first line of the file.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Heading {
    /// The hash of models, prompts and settings.
    evaluation: String,
}

/// The file `answers.jsonl`.
#[derive(Debug)]
pub(super) struct Journal {
    lines: Lines,
    answers: HashMap<(usize, bool), String>,
    losses: HashMap<(usize, bool), Loss>,
}

impl Journal {
    /// Opens the journal of a directory, or creates both. `evaluation` is the hash of models, prompts and settings.
    ///
    /// # Errors
    /// `RunDirectoryInUse` when the directory has answers of another evaluation; `StorageFailed`.
    pub(super) fn open(directory: &Path, evaluation: &str) -> Result<Self, Failure> {
        let has_others = || fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
        if !directory.join(JOURNAL).is_file() && has_others() {
            let message = format!("{} holds other files: choose a new or empty --out", directory.display());
            return Err(Failure::new(ErrorCode::RunDirectoryInUse, message));
        }
        let (mut lines, saved) = Lines::open(directory, JOURNAL)?;
        let heading = Heading { evaluation: evaluation.to_owned() };
        match saved.first().map(|line| serde_json::from_str::<Heading>(line)) {
            Some(Ok(there)) if there == heading => {}
            Some(_) => {
                let place = directory.display();
                let message = format!(
                    "{place} holds answers of other models, or to other prompts or settings: choose another --out"
                );
                return Err(Failure::new(ErrorCode::RunDirectoryInUse, message));
            }
            None => lines.add(&[heading])?,
        }
        let (mut answers, mut losses) = (HashMap::new(), HashMap::new());
        for line in saved.iter().skip(1) {
            match serde_json::from_str(line).map_err(|error| lines.damaged(&error))? {
                Line::Answer(Saved { prompt, tuned, text }) => drop(answers.insert((prompt, tuned), text)),
                Line::Loss(loss) => drop(losses.insert((loss.row, loss.tuned), loss)),
            }
        }
        Ok(Self { lines, answers, losses })
    }

    /// Copies what is missing of the base model from another directory, whose evaluation differs only in the adapter.
    ///
    /// # Errors
    /// `StorageFailed`; `ReportUnreadable`.
    pub(super) fn copy_base(&mut self, directory: &Path) -> Result<(), Failure> {
        let (lines, saved) = Lines::open(directory, JOURNAL)?;
        let mut answers = Vec::new();
        for line in saved.iter().skip(1) {
            match serde_json::from_str(line).map_err(|error| lines.damaged(&error))? {
                Line::Answer(answer) if !answer.tuned && self.answer(answer.prompt, false).is_none() => {
                    answers.push(answer)
                }
                Line::Loss(loss) if !loss.tuned && self.loss(loss.row, false).is_none() => self.add_loss(loss)?,
                Line::Answer(_) | Line::Loss(_) => {}
            }
        }
        if answers.is_empty() { Ok(()) } else { self.add(answers) }
    }

    /// Saves answers durably.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub(super) fn add(&mut self, answers: Vec<Saved>) -> Result<(), Failure> {
        self.lines.add(&answers)?;
        self.answers.extend(answers.into_iter().map(|Saved { prompt, tuned, text }| ((prompt, tuned), text)));
        Ok(())
    }

    /// Saves a loss durably.
    ///
    /// # Errors
    /// `StorageFailed`.
    pub(super) fn add_loss(&mut self, loss: Loss) -> Result<(), Failure> {
        self.lines.add(&[loss])?;
        self.losses.insert((loss.row, loss.tuned), loss);
        Ok(())
    }

    /// The loss on a held-out row, if it is saved.
    pub(super) fn loss(&self, row: usize, tuned: bool) -> Option<Loss> {
        self.losses.get(&(row, tuned)).copied()
    }

    /// The answer to a prompt, if it is saved.
    pub(super) fn answer(&self, prompt: usize, tuned: bool) -> Option<&str> {
        self.answers.get(&(prompt, tuned)).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::OpenOptions;
    use std::io::Write;

    #[test]
    fn answers_outlive_a_torn_line_and_stay_with_their_questions() {
        let directory = tempfile::tempdir().unwrap();
        let said = |prompt, tuned, text: &str| Saved { prompt, tuned, text: text.to_owned() };
        let mut journal = Journal::open(directory.path(), "a").unwrap();
        journal.add(vec![said(0, false, "yes\nand no"), said(1, true, "")]).unwrap();
        drop(journal);
        let path = directory.path().join(JOURNAL);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"{\"prompt\": 2, \"tun").unwrap();
        let mut journal = Journal::open(directory.path(), "a").unwrap();
        assert_eq!(
            (journal.answer(0, false), journal.answer(1, true), journal.answer(2, false)),
            (Some("yes\nand no"), Some(""), None)
        );
        journal.add(vec![said(2, false, "then")]).unwrap();
        assert_eq!(Journal::open(directory.path(), "a").unwrap().answer(2, false), Some("then"));
        assert_eq!(Journal::open(directory.path(), "b").unwrap_err().code, ErrorCode::RunDirectoryInUse);
    }
}
