//! Prepares rows with an unwanted or rejected answer.

use super::{Outcome, Pipeline};
use crate::error::DataError;
use crate::row::{Message, Preference, Row, loss_turns};
use ballast_runfile::{LookAhead, LookAheadMode, Objective, Turns};

impl Pipeline<'_> {
    /// Prepares an unwanted answer. It gets no preview: the model is to avoid it after the prompt as users write it.
    pub(super) fn unwanted(&self, row: Row) -> Result<Outcome, DataError> {
        let off = LookAhead { mode: LookAheadMode::Off, ..LookAhead::default() };
        let mut outcome = self.conversation(Row { preference: Preference::Unwanted, ..row }, &off)?;
        if let Outcome::Prepared(row) = &mut outcome {
            (row.unwanted, row.empty_answer) = (std::mem::take(&mut row.samples), None);
        }
        Ok(outcome)
    }

    /// Prepares a chosen and a rejected answer. For DPO, the result has one sample of each, or none.
    pub(super) fn compared(&self, chosen: Row, rejected: Vec<Message>) -> Result<Outcome, DataError> {
        let trained = |messages: &[Message], turns| -> Vec<Message> {
            loss_turns(messages, turns).into_iter().map(|turn| messages[turn].clone()).collect()
        };
        let is_same = |turns| trained(&chosen.messages, turns) == trained(&rejected, turns);
        if chosen.messages != rejected && is_same(self.run.data.train_turns) {
            let problem = match is_same(Turns::All) {
                true => "the two answers differ only in turns that are never trained, such as results of tools",
                false => {
                    "the two answers differ only before their last turn, which alone is trained: set data.train_turns = \"all\""
                }
            };
            return Ok(Outcome::Bad(DataError::bad_row(&chosen.origin, problem.to_owned())));
        }
        let worse = self.unwanted(Row { messages: rejected.clone(), ..chosen.clone() })?;
        let better = self.conversation(chosen.clone(), &self.run.lookahead)?;
        let (mut both, worse) = match (better, worse) {
            (Outcome::Prepared(better), Outcome::Prepared(worse)) => (better, worse),
            (Outcome::Prepared(_), other) | (other, _) => return Ok(other),
        };
        both.unwanted = worse.unwanted;
        both.json += &worse.json;
        both.cut += worse.cut;
        both.skipped += worse.skipped;
        both.nothing_left += worse.nothing_left;
        if self.run.train.objective == Objective::Dpo {
            match (&both.samples[..], &both.unwanted[..]) {
                ([], _) | (_, []) => (both.samples, both.unwanted) = (Vec::new(), Vec::new()),
                ([one], [other]) if one.weights.is_empty() && other.weights.is_empty() => {
                    both.json = format!("{}\n", Row { preference: Preference::Over(rejected), ..chosen }.to_json());
                }
                _ => {
                    let problem = "DPO compares two sequences without weights: remove the weights of the answers, or set \
                                   data.train_turns = \"last\"";
                    return Ok(Outcome::Bad(DataError::bad_row(&chosen.origin, problem.to_owned())));
                }
            }
        }
        Ok(Outcome::Prepared(both))
    }
}
