//! What `ballast train` and `ballast coordinator` share: a run from its file to its exit code.

use crate::args::{LogFormat, TrainArgs};
use crate::failure;
use crate::screen::progress::Presenter;
use crate::screen::{Screen, summary};
use crate::signals::Preparing;
use ballast_common::{Failure, exit};
use ballast_coordinator::{FinalStop, RunOutcome};
use ballast_engine::Device;
use ballast_evaluation::judge::RunJudge;
use ballast_launch::Workers;
use ballast_launch::run::{Ending, Options, Run};
use ballast_runfile::{self as runfile, Resolved};

/// Trains a run, has it judged, and prints how it ended. The ending is that of the training; the exit code is also the judge's.
pub(super) fn conduct(
    resolved: Resolved,
    workers: Workers,
    args: &TrainArgs,
    screen: &Screen,
) -> Result<(Ending, u8), Failure> {
    let file = resolved.run.clone();
    if let Some(stopped) = FinalStop::read(&file.run.dir)?.filter(|_| !args.resume) {
        let outcome = stopped.outcome(&file);
        summary::tell(&outcome, screen);
        return Ok((Ending { outcome, was_complete: true }, exit::DONE));
    }
    let preparing = Preparing::until("the run was ready", screen)?;
    screen.note(&format!("run {} in {}", file.run.name, file.run.dir.display()));
    // The GPUs of remote workers are on other machines.
    let has_gpu = workers == Workers::Local && file.cluster.device == runfile::Device::Cuda;
    let judge = RunJudge::check(&file, if has_gpu { Device::Cuda(None) } else { Device::Cpu }, screen)?;
    let options = Options { workers, resume: args.resume, without_proof: args.without_proof };
    let run = Run::plan(resolved, options, screen.context())?;
    let mut presenter = Presenter::new(screen.clone(), file.observe.log_every);
    let ending = run.train(preparing.over()?, move |event, progress| presenter.show(event, progress))?;
    let outcome = judged(&judge, ending.outcome.clone(), screen);
    summary::tell(&outcome, screen);
    if let Some(failure) = &outcome.failure {
        failure::tell(failure, screen);
        // The coordinator decides whether a restart makes sense: without a checkpoint there is nothing to resume.
        if let (exit::RETRY, Some(checkpoint)) = (outcome.exit_code, &outcome.checkpoint) {
            screen.note(&format!("the same command continues from {}", checkpoint.display()));
        }
    }
    Ok((ending, outcome.exit_code))
}

/// Judges the answers of a run that has its result. Returns the outcome of both.
fn judged(judge: &RunJudge<'_>, outcome: RunOutcome, screen: &Screen) -> RunOutcome {
    if !judge.is_due(&outcome) {
        return outcome;
    }
    let Err(Failure { code, message }) = ask(judge, screen) else { return outcome };
    let reason = format!("{message}; the adapter is saved, and the same command only asks the judge again");
    let failure = Failure::new(code, reason.clone());
    // The run's own failure decides the exit code: the model may be below the floor.
    if outcome.failure.is_some() {
        failure::tell(&failure, screen);
        return outcome;
    }
    RunOutcome { exit_code: code.exit_code(), reason, failure: Some(failure), checkpoint: None, ..outcome }
}

fn ask(judge: &RunJudge<'_>, screen: &Screen) -> Result<(), Failure> {
    // The run has caught the signals, and nobody else would act on them.
    let signals = Preparing::until("the judge had finished", screen)?;
    let cost = judge.judge();
    signals.over()?;
    match (cost?, screen.format()) {
        (None, _) => {}
        (Some(cost), LogFormat::Json) => screen.json(&serde_json::json!({"event": "judged", "judge_tokens": cost})),
        (Some(cost), LogFormat::Text) => {
            screen.line(&format!("judge: {} tokens read, {} written", cost.read, cost.written))
        }
    }
    Ok(())
}
