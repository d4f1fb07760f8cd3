//! Prints errors with code, message and help, and determines the exit code.

use crate::args::{self, LogFormat};
use crate::screen::Screen;
use ballast_basemodel::contains_panic;
use ballast_common::{Coded, ErrorCode, Failure, exit};
use clap::error::ContextKind;
use serde_json::json;
use std::io::{self, Write};
use std::process::ExitCode;

/// Converts a library error, keeping its code.
pub(crate) fn coded(error: impl Coded) -> anyhow::Error {
    Failure::new(error.code(), error.to_string()).into()
}

/// Prints the error of a command, if there is one, and returns the exit code.
pub(crate) fn exit_code(result: anyhow::Result<u8>, screen: &Screen) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) if is_broken_pipe(&error) => ExitCode::from(exit::DONE),
        Err(error) => {
            let failure = failure(&error);
            tell(&failure, screen);
            ExitCode::from(failure.code.exit_code())
        }
    }
}

/// Prints a message of clap. Help and version are no errors; everything else is wrong usage. Without a command, the
/// help is printed too.
pub(crate) fn usage(message: &clap::Error) -> ExitCode {
    let no_command = message.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    if no_command || !message.use_stderr() {
        // If this fails, the output is closed.
        let _ = message.print();
        return ExitCode::from(if no_command { exit::USAGE } else { exit::DONE });
    }
    let text = message.to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    // Suggestions and usage follow after an empty line and are only printed as text.
    let (what, advice) = text.split_once("\n\n").unwrap_or((text, ""));
    let setting = message.get(ContextKind::InvalidArg).and_then(|option| as_setting(&option.to_string()));
    let advice = setting.as_deref().unwrap_or(advice);
    let failure = Failure::new(ErrorCode::Usage, what.split_whitespace().collect::<Vec<_>>().join(" "));
    let screen = Screen::without_log(args::format_asked_for(std::env::args_os()));
    tell(&failure, &screen);
    screen.note(&format!("\n{}", advice.trim_end()));
    ExitCode::from(failure.code.exit_code())
}

/// What to write instead of an option that is a key of the run file.
fn as_setting(option: &str) -> Option<String> {
    let word = option.split('=').next()?.strip_prefix("--")?.replace('-', "_");
    let key = ballast_runfile::KEYS.iter().find(|key| key.word() == word)?;
    Some(format!("  tip: this is a key of the run file: write --set {}=VALUE", key.name))
}

/// Prints panics, which are defects, like other errors, unless they are caught and handled.
pub(crate) fn explain_panics() {
    std::panic::set_hook(Box::new(|panic| {
        if contains_panic() {
            return;
        }
        let code = ErrorCode::Internal;
        // `eprintln!` would panic again if standard error is a file on a full disk.
        let _ = writeln!(io::stderr(), "error[{code}]: {}: {panic}\n  help: ballast explain {code}", code.title());
    }));
}

/// Prints a failure.
pub(crate) fn tell(failure: &Failure, screen: &Screen) {
    tell_as(failure, failure.code.exit_code(), screen);
}

/// Prints a failure that has another exit code than usual.
pub(crate) fn tell_as(failure: &Failure, exit_code: u8, screen: &Screen) {
    match screen.format() {
        LogFormat::Json => screen.json(&json!({
            "event": "error",
            "code": failure.code.as_str(),
            "message": failure.message,
            "retryable": failure.code.retryable(),
            "exit_code": exit_code,
            "help": format!("ballast explain {}", failure.code),
        })),
        // Nothing is wrong: somebody asked for this, and the message says how to go on.
        LogFormat::Text if failure.code == ErrorCode::Interrupted => screen.line(&failure.message),
        LogFormat::Text => {
            let label = console::style(format!("error[{}]", failure.code)).for_stderr().red().bold();
            screen.line(&format!("{label}: {}", failure.message));
            screen.more(&format!("  help: ballast explain {}", failure.code));
        }
    }
}

/// How a run ended, for people: without the code of a run that was stopped as asked.
pub(crate) fn ending(code: Option<&str>, reason: &str) -> String {
    match code {
        Some(code) if code != ErrorCode::Interrupted.as_str() => format!("{code}: {reason}"),
        _ => reason.to_owned(),
    }
}

/// The failure in an error. An error without a code is a defect, because all library errors have one.
fn failure(error: &anyhow::Error) -> Failure {
    error.downcast_ref::<Failure>().cloned().unwrap_or_else(|| Failure::new(ErrorCode::Internal, format!("{error:#}")))
}

/// Whether the reader of our output has closed it, as in `ballast config show run.toml | head`.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe)
}
