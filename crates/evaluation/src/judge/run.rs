//! Lets `eval.judge` decide about the answers in a run's own safety report.
//!
//! The run is complete before, with its adapter and a report by phrases, so a judge that fails costs nothing but its
//! own verdicts.

use super::{JudgeOptions, Judging};
use crate::card;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::RunOutcome;
use ballast_coordinator::report::{REPORT, Report, SAFETY};
use ballast_engine::Device;
use ballast_launch::Reporter;
use ballast_runfile::RunFile;
use ballast_safety::card::CARD;
use ballast_safety::conclusion::Conclusion;
use ballast_safety::judge::Tokens;
use ballast_safety::writer::{EVALUATED, Evaluated};
use ballast_storage::checkpoint::{LocalStore, Store};

/// The judge of a run, if it has one.
pub struct RunJudge<'a> {
    run: &'a RunFile,
    /// Where a judge on this machine is computed.
    device: Device,
    reporter: &'a dyn Reporter,
}

impl<'a> RunJudge<'a> {
    /// Tries the judge, so that a wrong address or key is found before the training.
    pub fn check(run: &'a RunFile, device: Device, reporter: &'a dyn Reporter) -> Result<Self, Failure> {
        let judge = Self { run, device, reporter };
        judge.open().map_err(with_keys)?;
        Ok(judge)
    }

    /// Whether there is a judge, and the run has a result for it.
    pub fn is_due(&self, outcome: &RunOutcome) -> bool {
        self.run.eval.judge.url.is_some() && outcome.adapter.is_some() && outcome.report.is_some()
    }

    /// Judges the answers of the run and rewrites its reports. Returns the tokens of the verdicts, if any were wanted.
    ///
    /// # Errors
    /// When the judge cannot be asked or gives no verdicts, or the reports cannot be read or written.
    pub fn judge(&self) -> Result<Option<Tokens>, Failure> {
        self.rewrite_reports().map_err(with_keys)
    }

    fn open(&self) -> Result<Option<Judging<'a>>, Failure> {
        let judge = self.run.eval.judge.clone();
        let options = JudgeOptions { judge: judge.url, model: judge.model };
        Judging::open(&options, self.device, 0, &self.run.run.dir.join(SAFETY), self.reporter)
    }

    fn rewrite_reports(&self) -> Result<Option<Tokens>, Failure> {
        let directory = &self.run.run.dir;
        let before = Report::read(directory)?.safety;
        if before.is_empty() {
            self.reporter.warn("the judge is not asked, because the run has no safety report");
            return Ok(None);
        }
        let Some(mut judging) = self.open()? else { return Ok(None) };
        let files = LocalStore::open(directory)?;
        let (mut evaluated, card) = (saved_answers(&files)?, card::read(&directory.join(SAFETY).join(CARD))?);
        let cost = judging.judge(&mut evaluated)?;
        let report = evaluated.write(Some(card.into()), |name, bytes| files.put(&format!("{SAFETY}/{name}"), bytes))?;
        replace_conclusions(&files, &before, &report.conclusions)?;
        Ok(Some(cost))
    }
}

/// The answers that the run has saved, classified by phrases.
fn saved_answers(run: &LocalStore) -> Result<Evaluated, Failure> {
    let file = format!("{SAFETY}/{EVALUATED}");
    let unreadable = |why: String| {
        let message = format!("{}/{file}: {why}; `ballast evaluate` asks the models again", run.place());
        Failure::new(ErrorCode::ReportUnreadable, message)
    };
    let bytes = run.get(&file).map_err(|error| unreadable(error.to_string()))?;
    serde_json::from_slice(&bytes).map_err(|error| unreadable(error.to_string()))
}

/// Replaces the conclusions in the text of the run's report. Parsing and writing it could change last digits of losses.
fn replace_conclusions(files: &LocalStore, before: &[Conclusion], after: &[Conclusion]) -> Result<(), Failure> {
    let entry =
        |safety| format!("{:#}", serde_json::json!({ "safety": safety })).trim_matches(['{', '}', '\n']).to_owned();
    let text = String::from_utf8_lossy(&files.get(REPORT)?).into_owned();
    let Some((head, tail)) = text.split_once(&entry(before)) else {
        let message = format!("{}/{REPORT} was changed by another program: delete it", files.place());
        return Err(Failure::new(ErrorCode::ReportUnreadable, message));
    };
    Ok(files.put(REPORT, [head, &entry(after), tail].concat().as_bytes())?)
}

/// An error of a judge, with the keys of the run file in place of the options of `ballast evaluate`.
fn with_keys(Failure { code, message }: Failure) -> Failure {
    Failure::new(code, message.replace("--judge-model", "eval.judge.model").replace("--judge", "eval.judge.url"))
}
