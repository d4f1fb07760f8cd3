//! Output: results go to standard output; progress, log lines and errors to standard error.

mod answers;
pub(crate) mod bars;
pub(crate) mod comparison;
pub(crate) mod progress;
mod reporter;
pub(crate) mod summary;
mod terminal;

use crate::args::{Command, LogFormat};
use ballast_common::{ErrorCode, Failure};
use clap::CommandFactory;
use clap::error::ErrorKind;
use indicatif::{MultiProgress, ProgressDrawTarget};
use serde::Serialize;
use serde_json::Value;
use std::io::{self, IsTerminal, Write};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// Environment variable with the filter of log lines, in the format of tracing-subscriber: `info`, or
/// `ballast_worker=debug,warn`.
const FILTER: &str = "BALLAST_LOG";

/// Standard error with its progress bars.
#[derive(Clone, Debug)]
pub(crate) struct Screen {
    format: LogFormat,
    bars: MultiProgress,
    /// Whether lines have a timestamp, as for long-running commands.
    timed: bool,
}

impl Screen {
    /// Sets up standard error and logging for a command. The environment can change the command's log filter.
    pub(crate) fn new(format: LogFormat, command: &Command) -> Result<Self, clap::Error> {
        let screen = Self { timed: command.goes_on(), ..Self::without_log(format) };
        let filter = match std::env::var(FILTER) {
            Ok(text) => EnvFilter::try_new(&text).map_err(|error| {
                let message =
                    format!("{FILTER} = {text:?} is no filter of log lines ({error}); write `info` or `warn`\n");
                crate::args::Cli::command().error(ErrorKind::InvalidValue, message)
            })?,
            Err(_) => EnvFilter::new(command.default_filter()),
        };
        let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(screen.clone());
        match format {
            LogFormat::Json => lines.json().init(),
            LogFormat::Text => lines.with_ansi(io::stderr().is_terminal()).init(),
        }
        Ok(screen)
    }

    /// Sets up standard error without logging.
    pub(crate) fn without_log(format: LogFormat) -> Self {
        let target = match format {
            LogFormat::Text => terminal::target(),
            LogFormat::Json => ProgressDrawTarget::hidden(),
        };
        Self { format, bars: MultiProgress::with_draw_target(target), timed: false }
    }

    pub(crate) fn format(&self) -> LogFormat {
        self.format
    }

    /// Whether standard error is a terminal with text output.
    pub(crate) fn is_terminal(&self) -> bool {
        self.format == LogFormat::Text && io::stderr().is_terminal()
    }

    /// The progress bars.
    pub(crate) fn bars(&self) -> &MultiProgress {
        &self.bars
    }

    /// Prints a line above the progress bars.
    pub(crate) fn line(&self, text: &str) {
        let time = if self.timed { format!("{} ", console::style(now(0)).for_stderr().dim()) } else { String::new() };
        self.more(&format!("{time}{text}"));
    }

    /// Prints a line without a timestamp, to continue the previous one.
    pub(crate) fn more(&self, text: &str) {
        self.write(format!("{text}\n").as_bytes());
    }

    /// Prints a line only for text output.
    pub(crate) fn note(&self, text: &str) {
        if self.format == LogFormat::Text {
            self.line(text);
        }
    }

    /// Prints an event as JSON, with a timestamp like in log lines.
    pub(crate) fn json(&self, event: &impl Serialize) {
        // Events only contain strings and numbers, which always serialize.
        if let Ok(Value::Object(mut event)) = serde_json::to_value(event) {
            event.insert("timestamp".into(), now(3).into());
            self.more(&Value::Object(event).to_string());
        }
    }

    fn write(&self, bytes: &[u8]) {
        // If this fails, standard error is closed.
        self.bars.suspend(|| drop(io::stderr().lock().write_all(bytes)));
    }
}

impl Write for Screen {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Screen::write(self, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Screen {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

/// The current time (UTC) with this number of decimals.
fn now(decimals: u32) -> String {
    let now = OffsetDateTime::now_utc();
    let unit = 10_u32.pow(9 - decimals);
    let now = now.replace_nanosecond(now.nanosecond() / unit * unit).unwrap_or(now);
    // This only fails for years after 9999.
    now.format(&Rfc3339).unwrap_or_default()
}

/// Prints a result to standard output.
///
/// # Errors
/// `StorageFailed` when it cannot be written, for example to a full disk; an [`io::Error`] when the reader has closed
/// it.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => error.into(),
        _ => Failure::new(ErrorCode::StorageFailed, format!("standard output cannot be written: {error}")).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_that_of_a_log() {
        let (second, millisecond) = (now(0), now(3));
        assert_eq!((second.len(), &second[10..11], &second[19..]), (20, "T", "Z"), "{second}");
        assert!(millisecond.len() <= 24 && millisecond.ends_with('Z'), "{millisecond}");
    }
}
