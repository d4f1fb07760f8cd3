//! `ballast audit`

use crate::args::AuditArgs;
use crate::failure;
use crate::screen::{self, Screen};
use ballast_common::{counted, exit, json};
use ballast_evaluation::audit::Findings;
use ballast_storage::ledger::{self, Audit, BuildSteps, TermEvent, TermHistory};
use serde_json::{Map, Value};
use std::fmt::Write;

pub(super) fn run(args: &AuditArgs, screen: &Screen) -> anyhow::Result<u8> {
    let findings = Findings::of(&args.run, args.card.as_deref(), screen)?;
    let (proof, checks) = (findings.proof.as_ref(), findings.card.as_ref().map(|(_, checks)| checks));
    let text = if args.json {
        let mut value = proof.map_or_else(|| Value::Object(Map::new()), json::value);
        if let Some(checks) = checks {
            value["card"] = json::value(checks);
        }
        format!("{value:#}\n")
    } else {
        let warning = proof.and_then(ledger::Proof::warning);
        let lines = warning.into_iter().chain(checks.into_iter().flatten().map(ToString::to_string));
        proof.map(|proof| describe(&proof.audit)).unwrap_or_default()
            + &lines.map(|line| line + "\n").collect::<String>()
    };
    screen::print(&text)?;
    findings.conclude(args.allow_missing)?;
    Ok(exit::DONE)
}

/// The history of the run with one line per event, followed by the result of the proof.
fn describe(audit: &Audit) -> String {
    let mut text = String::new();
    let mut line = |words: String| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{words}");
    };
    let mut build = None;
    for term in &audit.terms {
        line(beginning(term, build.replace(&*term.build)));
        for event in &term.events {
            line(match event {
                TermEvent::Trained(span) => {
                    format!("  generation {}: steps {} to {}", span.generation, span.first_step, span.last_step)
                }
                TermEvent::Skipped { step, skipped } => format!("  step {step} skipped: {skipped}"),
                TermEvent::SlowWorker { worker, step, ratio, drained } => {
                    let then = if *drained { ", and was asked to leave" } else { "" };
                    format!("  step {step}: worker {worker} took {ratio:.1} times the others' seconds a token{then}")
                }
                TermEvent::Unrecorded { first_step, last_step } => {
                    format!(
                        "  the records of steps {first_step} to {last_step} are lost: resumed from the checkpoint of step {last_step} \
                         without proof"
                    )
                }
                TermEvent::Result { step, voided, reason } => {
                    format!(
                        "  {reason}: the state after step {step} is the result; not counted after it: {}",
                        counted(*voided, "step")
                    )
                }
                TermEvent::WentBack { to, voided } => {
                    format!("  nobody had the newest state any more: went back to step {to}, voiding {voided}")
                }
            });
        }
        line(match (&term.code, &term.ending) {
            (code, Some(reason)) => format!("  {}", failure::ending(code.as_deref(), reason)),
            (_, None) => "  no end is recorded: it was killed, or is still running".to_owned(),
        });
    }
    if audit.unfinished_line {
        line("the last line is unfinished and not counted".to_owned());
    }
    if audit.damaged_line {
        line("the last line is damaged and not counted; the next start cuts it off".to_owned());
    }
    let verified = &audit.verified;
    line(format!(
        "steps that count: {}; redone: {}, of them by the same recipe and to the same state: {}",
        verified.head, verified.redone, audit.reproduced
    ));
    if audit.redone_by_another_build > 0 {
        let steps = audit.redone_by_another_build;
        line(format!("redone by another build than before, which may lead to another state: {steps}"));
    }
    if audit.builds.len() > 1 {
        let trained = audit.builds.iter().map(|BuildSteps { build, first_step, last_step }| {
            format!("{first_step} to {last_step} by {}", named(build))
        });
        line(format!("steps that count were trained by several builds: {}", trained.collect::<Vec<_>>().join(", ")));
    }
    line(format!("{} of the membership cost {:.1} s", counted(audit.changes, "change"), audit.lost_seconds));
    if verified.skipped > 0 {
        let (steps, samples) = (verified.skipped, verified.passed_over);
        line(format!(
            "steps skipped because a loss or gradient was not finite: {steps}; samples passed over in them: {samples}"
        ));
    }
    let samples = audit.samples;
    let trained = if verified.skipped > 0 { "trained or skipped" } else { "trained" };
    if verified.unrecorded > 0 {
        line(format!(
            "not proven: nothing records what was trained in {}; in the others no sample was {trained} twice in an \
             epoch; complete epochs among them: {}",
            counted(verified.unrecorded, "step"),
            verified.complete_epochs
        ));
        return text;
    }
    line(match (verified.complete_epochs, verified.in_progress) {
        (0, begun) => {
            format!(
                "proven: no sample was {trained} twice; {begun} of {samples} were once, in an epoch that is not complete"
            )
        }
        (complete, 0) => {
            format!(
                "proven: every one of {samples} samples was {trained} exactly once per epoch: complete epochs {complete}"
            )
        }
        (complete, begun) => format!(
            "proven: every one of {samples} samples was {trained} exactly once per epoch: complete epochs {complete}, and no sample twice \
             in the next: {begun} so far"
        ),
    });
    for ledger::StreamProof { stream, samples, complete_epochs, in_progress } in &verified.streams {
        line(format!(
            "proven for the stream {stream:?} of {}: complete epochs {complete_epochs}, each with every sample exactly once, and \
             no sample twice in the next: {in_progress} so far",
            counted(*samples, "sample")
        ));
    }
    text
}

/// How a coordinator started, with its build if it differs from the previous one.
fn beginning(term: &TermHistory, before: Option<&str>) -> String {
    let build = match before {
        None if term.build.is_empty() => String::new(),
        None => format!(" with {}", named(&term.build)),
        Some(before) if before == term.build => String::new(),
        Some(_) => format!(" with another build, {}", named(&term.build)),
    };
    match term.from {
        0 => format!("coordinator {} began{build}", term.number),
        from => format!("coordinator {} resumed after step {from}{build}", term.number),
    }
}

fn named(build: &str) -> String {
    match build {
        "" => "an older build, which has no name".to_owned(),
        build => format!("ballast {build}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_storage::ledger::{Gap, Record, SampleSet, Skipped, StepRecord, Tail};

    fn step(step: u64, term: u64, at_ms: u64) -> Record {
        Record::Step(StepRecord {
            step,
            data_epoch: 0,
            generation: (term, term),
            samples: SampleSet::new([step as u32 - 1]).unwrap_or_default(),
            loss: 1.0,
            loss_tokens: 1,
            tokens: 1,
            state_sha256: format!("{step}"),
            at_ms,
            skipped: None,
            measured: Vec::new(),
            streams: Vec::new(),
        })
    }

    fn start(term: u64, at_ms: u64) -> Record {
        Record::Start { term, recipe: "r".into(), samples: 2, at_ms, build: String::new() }
    }

    fn told(records: &[Record], tail: Tail) -> String {
        ledger::audit(records, tail).map_or_else(|unproven| unproven.to_string(), |audit| describe(&audit))
    }

    #[test]
    fn the_story_is_told_in_lines() {
        let killed = [start(1, 1000), step(1, 1, 2000), step(2, 1, 3000)];
        assert_eq!(
            told(&killed[..2], Tail::Unfinished),
            "coordinator 1 began\n  generation 1.1: steps 1 to 1\n  no end is recorded: it was killed, or is still running\n\
             the last line is unfinished and not counted\n\
             steps that count: 1; redone: 0, of them by the same recipe and to the same state: 0\n\
             0 changes of the membership cost 0.0 s\nproven: no sample was trained twice; 1 of 2 were once, in an epoch that is not complete\n"
        );
        let mut skipped = killed.clone();
        if let Record::Step(step) = &mut skipped[2] {
            step.skipped = Some(Skipped { gradient: step.samples.clone(), ..Skipped::default() });
        }
        assert_eq!(
            told(&skipped, Tail::Whole),
            "coordinator 1 began\n  generation 1.1: steps 1 to 1\n  \
             step 2 skipped: gradient not finite in the micro-batches of samples 1\n  \
             no end is recorded: it was killed, or is still running\n\
             steps that count: 2; redone: 0, of them by the same recipe and to the same state: 0\n\
             0 changes of the membership cost 0.0 s\n\
             steps skipped because a loss or gradient was not finite: 1; samples passed over in them: 1\n\
             proven: every one of 2 samples was trained or skipped exactly once per epoch: complete epochs 1\n"
        );
        let end = Record::End { at_ms: 9000, code: Some("B4001".into()), reason: "a worker was lost".into() };
        let again = [&killed[..], &[start(2, 7000), Record::Rewind { to: 1 }, step(2, 2, 8000), end]].concat();
        assert_eq!(
            told(&again, Tail::Whole),
            "coordinator 1 began\n  generation 1.1: steps 1 to 2\n  no end is recorded: it was killed, or is still running\n\
             coordinator 2 resumed after step 2\n  nobody had the newest state any more: went back to step 1, voiding 1\n  \
             generation 2.2: steps 2 to 2\n  B4001: a worker was lost\n\
             steps that count: 2; redone: 1, of them by the same recipe and to the same state: 1\n\
             1 change of the membership cost 6.0 s\n\
             proven: every one of 2 samples was trained exactly once per epoch: complete epochs 1\n"
        );
    }

    #[test]
    fn lost_records_are_named_for_ever_after() {
        let gap = Gap { from: 2, to: 3, generation: (1, 1), state_sha256: "3".into(), at_ms: 7000 };
        let mut four = step(4, 2, 8000);
        if let Record::Step(step) = &mut four {
            (step.data_epoch, step.samples) = (1, SampleSet::new([1]).unwrap_or_default());
        }
        let records = [start(1, 1000), step(1, 1, 2000), start(2, 7000), Record::Gap(gap), four];
        let text = told(&records, Tail::Damaged);
        for line in [
            "coordinator 2 resumed after step 1\n  the records of steps 2 to 3 are lost: resumed from the checkpoint of step 3 without proof\n",
            "the last line is damaged and not counted; the next start cuts it off\nsteps that count: 4; ",
            "not proven: nothing records what was trained in 2 steps; ",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
    }

    /// Step 2 was trained by an older version without a build name, and repeated by a newer one.
    #[test]
    fn a_change_of_build_is_told() {
        let upgraded = Record::Start { term: 2, recipe: "r".into(), samples: 2, at_ms: 7000, build: "2 (b)".into() };
        let old = [start(1, 1000), step(1, 1, 2000), step(2, 1, 3000)];
        let records = [&old[..], &[upgraded, Record::Rewind { to: 1 }, step(2, 2, 8000)]].concat();
        assert_eq!(
            told(&records, Tail::Whole),
            "coordinator 1 began\n  generation 1.1: steps 1 to 2\n  no end is recorded: it was killed, or is still running\n\
             coordinator 2 resumed after step 2 with another build, ballast 2 (b)\n  \
             nobody had the newest state any more: went back to step 1, voiding 1\n  \
             generation 2.2: steps 2 to 2\n  no end is recorded: it was killed, or is still running\n\
             steps that count: 2; redone: 1, of them by the same recipe and to the same state: 0\n\
             redone by another build than before, which may lead to another state: 1\n\
             steps that count were trained by several builds: 1 to 1 by an older build, which has no name, 2 to 2 by ballast 2 (b)\n\
             1 change of the membership cost 6.0 s\n\
             proven: every one of 2 samples was trained exactly once per epoch: complete epochs 1\n"
        );
    }
}
