//! `ballast status` for a run without a running coordinator.

use crate::failure;
use ballast_common::{ErrorCode, exit};
use ballast_coordinator::FinalStop;
use ballast_coordinator::offline_status::{Ending, OfflineStatus};
use ballast_proto::v1::{RunPhase, StatusResponse};
use serde_json::{Value, json};
use std::fmt::Write;
use std::path;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The phase in one word.
fn phase(status: &OfflineStatus) -> &'static str {
    let code =
        status.ending.as_ref().map(|ending| ending.code.as_ref().and_then(|code| code.parse::<ErrorCode>().ok()));
    match code {
        _ if status.finished => "over",
        None => "killed",
        Some(Some(code)) if code.exit_code() != exit::RETRY => "failed",
        Some(_) => "stopped",
    }
}

/// JSON with the same names as for a running coordinator, and how the run ended.
pub(super) fn as_json(status: &OfflineStatus, under_way: fn(&StatusResponse) -> Value) -> Value {
    let directory = path::absolute(&status.directory).unwrap_or_else(|_| status.directory.clone());
    let mut value = under_way(&StatusResponse {
        run_name: status.run.clone(),
        run_directory: directory.display().to_string(),
        phase: RunPhase::Over.into(),
        step: status.step,
        total_steps: status.total_steps.unwrap_or_default(),
        loss: status.loss,
        tokens_per_second: status.tokens_per_second,
        checkpoint: status.checkpoint,
        ..StatusResponse::default()
    });
    value["phase"] = phase(status).into();
    value["total_steps"] = status.total_steps.into();
    value["ended"] = json!(status.ending);
    value
}

/// One line per item, as for a running coordinator.
pub(super) fn describe(status: &OfflineStatus) -> String {
    let mut text = String::new();
    let mut line = |what: &str, value: String| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{what:<12}{value}");
    };
    line("run", status.run.clone());
    line("phase", phase(status).to_owned());
    let of = status.total_steps.map(|total| format!("/{total}")).unwrap_or_default();
    line("step", format!("{}{of}", status.step));
    if let Some(loss) = status.loss {
        line("loss", format!("{loss:.4}"));
    }
    if let Some(speed) = status.tokens_per_second {
        line("speed", format!("{speed:.0} tokens/s"));
    }
    let checkpoint = status.checkpoint.map(|step| format!("step {step}"));
    line(
        "checkpoint",
        match &checkpoint {
            Some(step) => step.clone(),
            None if status.stored_elsewhere => "in the run's checkpoint.store".to_owned(),
            None => "none".to_owned(),
        },
    );
    line(
        "ended",
        match &status.ending {
            Some(Ending { code, reason, at_ms }) => {
                format!("{}{}", time(*at_ms), failure::ending(code.as_deref(), reason))
            }
            None => "without a record: it was killed, or is running on another machine".to_owned(),
        },
    );
    let from = checkpoint.map(|step| format!(" from the checkpoint of {step}")).unwrap_or_default();
    match FinalStop::read(&status.directory) {
        _ if status.finished => {}
        _ if status
            .ending
            .as_ref()
            .is_some_and(|ending| ending.code.as_deref() == Some(ErrorCode::SafetyFloor.as_str())) =>
        {
            line(
                "next",
                "nothing: there is no result; choose another run.dir, and a gentler recipe or another floor".into(),
            );
        }
        _ if status.lost_records => {
            let run = status.directory.display();
            line(
                "next",
                format!("the ledger has lost its last records: `ballast audit {run}` tells what a start makes of that"),
            );
        }
        Ok(Some(_)) => line("next", format!("nothing: it was stopped for good, and only --resume continues it{from}")),
        _ => line("next", format!("the same command continues{from}")),
    }
    text
}

/// The time followed by a space, if known.
fn time(at_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(i64::try_from(at_ms / 1000).unwrap_or_default()).ok();
    let time = time.filter(|_| at_ms > 0).and_then(|time| time.format(&Rfc3339).ok());
    time.map(|time| format!("{time} ")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: Option<Option<&str>>) -> OfflineStatus {
        let ending = |code: Option<&str>| Ending { code: code.map(Into::into), reason: "so".into(), at_ms: 1_000 };
        OfflineStatus {
            run: "demo".into(),
            directory: "/runs/demo".into(),
            finished: false,
            step: 7,
            total_steps: Some(30),
            loss: Some(1.25),
            tokens_per_second: None,
            checkpoint: Some(5),
            lost_records: false,
            stored_elsewhere: false,
            ending: code.map(ending),
        }
    }

    #[test]
    fn a_person_reads_how_it_ended_and_what_to_do() {
        assert_eq!(
            describe(&status(Some(Some("B6004")))),
            "run         demo\nphase       stopped\nstep        7/30\nloss        1.2500\ncheckpoint  step 5\n\
             ended       1970-01-01T00:00:01Z so\n\
             next        the same command continues from the checkpoint of step 5\n"
        );
        assert!(describe(&status(None)).contains("phase       killed\n"));
        assert!(describe(&status(Some(Some("B5001")))).contains("phase       failed\n"));
        let lost = describe(&OfflineStatus { lost_records: true, ..status(None) });
        assert!(
            lost.contains("next        the ledger has lost its last records: `ballast audit /runs/demo`"),
            "{lost}"
        );
        let over = describe(&OfflineStatus { finished: true, ..status(Some(None)) });
        assert!(over.contains("phase       over\n") && !over.contains("next"), "{over}");
    }

    #[test]
    fn a_program_reads_the_same_names_as_of_a_run_under_way() {
        let json = as_json(&status(Some(None)), |status| json!({"step": status.step}));
        let ended = json!({"code": null, "reason": "so", "at_ms": 1000});
        assert_eq!(json, json!({"step": 7, "phase": "stopped", "total_steps": 30, "ended": ended}));
    }
}
