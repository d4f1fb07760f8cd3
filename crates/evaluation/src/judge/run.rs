//! Lets `eval.judge` decide about the answers in a run's own safety report.
//!
//! The run is complete before, with its adapter and a report by phrases, so a judge that fails costs nothing but its
//! own verdicts.

use super::Judging;
use crate::args::{JudgeArgs, LogFormat};
use crate::preparing::Preparing;
use crate::screen::Screen;
use crate::{failure, report_file, safety_card};
use ballast_common::{ErrorCode, Failure, json};
use ballast_coordinator::evaluation::SafetyAnswers;
use ballast_coordinator::report::REPORT;
use ballast_coordinator::server::RunOutcome;
use ballast_engine::Device;
use ballast_runfile::RunFile;
use ballast_safety::card::{CARD, Card, settings};
use ballast_safety::conclusion::Conclusion;
use ballast_storage::checkpoint::{LocalStore, Store};

/// The judge of a run, if it has one.
pub(crate) struct RunJudge<'a> {
    run: &'a RunFile,
    /// Where a judge on this machine is computed.
    device: Device,
    screen: &'a Screen,
}

impl<'a> RunJudge<'a> {
    /// Tries the judge, so that a wrong address or key is found before the training.
    pub(crate) fn check(run: &'a RunFile, device: Device, screen: &'a Screen) -> Result<Self, Failure> {
        let judge = Self { run, device, screen };
        judge.open().map_err(|error| with_keys(&error))?;
        Ok(judge)
    }

    /// Judges the answers of a run that has its result. Returns the outcome of both.
    pub(crate) fn judge(&self, outcome: RunOutcome) -> RunOutcome {
        if self.run.eval.judge.url.is_none() || outcome.adapter.is_none() || outcome.report.is_none() {
            return outcome;
        }
        let Err(error) = self.stoppably() else { return outcome };
        let Failure { code, message } = with_keys(&error);
        let reason = format!("{message}; the adapter is saved, and the same command only asks the judge again");
        let failure = Failure::new(code, reason.clone());
        // The run's own failure decides the exit code: the model may be below the floor.
        if outcome.failure.is_some() {
            failure::tell(&failure, self.screen);
            return outcome;
        }
        RunOutcome { exit_code: code.exit_code(), reason, failure: Some(failure), checkpoint: None, ..outcome }
    }

    fn open(&self) -> anyhow::Result<Option<Judging<'a>>> {
        let judge = self.run.eval.judge.clone();
        let args = JudgeArgs { judge: judge.url, judge_model: judge.model };
        Judging::open(&args, self.device, 0, &self.run.run.dir.join("safety"), self.screen)
    }

    /// The run has caught the signals, and nobody else would act on them.
    fn stoppably(&self) -> anyhow::Result<()> {
        let signals = Preparing::until("the judge had finished", self.screen)?;
        let judged = self.rewrite_reports();
        signals.over()?;
        judged
    }

    fn rewrite_reports(&self) -> anyhow::Result<()> {
        let directory = &self.run.run.dir;
        let before = report_file::read(directory)?.safety;
        if before.is_empty() {
            self.screen.note("warning: the judge is not asked, because the run has no safety report");
            return Ok(());
        }
        let Some(mut judging) = self.open()? else { return Ok(()) };
        let files = LocalStore::open(directory).map_err(Failure::from)?;
        let (mut answers, card_file) = (SafetyAnswers::read(&files)?, format!("safety/{CARD}"));
        let (card, asked) = (safety_card::read(&directory.join(&card_file))?, answers.asked());
        let cost = judging.decide(&mut answers.answered, &asked)?;
        judging.describe(cost, &mut answers.subject);
        let report = answers.write_report(&files)?;
        let (judge, settings) = settings(&report.subject);
        let card = Card { judge, settings, results: report.groups, ..card };
        files.put(&card_file, &json::file(&card)).map_err(Failure::from)?;
        replace_conclusions(&files, &before, &report.conclusions)?;
        match self.screen.format() {
            LogFormat::Json => self.screen.json(&serde_json::json!({"event": "judged", "judge_tokens": cost})),
            LogFormat::Text => self.screen.line(&format!("judge: {} tokens read, {} written", cost.read, cost.written)),
        }
        Ok(())
    }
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
fn with_keys(error: &anyhow::Error) -> Failure {
    let Failure { code, message } = failure::failure(error);
    Failure::new(code, message.replace("--judge-model", "eval.judge.model").replace("--judge", "eval.judge.url"))
}
