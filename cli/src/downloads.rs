//! Shows the progress of downloads: on the terminal, as lines, or as JSON.

use crate::args::LogFormat;
use crate::screen::Screen;
use ballast_hub::Transfer;
use indicatif::ProgressBar;
use std::time::Duration;

/// A callback for the progress of downloads, with the interval of its calls. On a terminal it updates `spinner`.
pub(crate) fn watch(
    screen: &Screen,
    spinner: &ProgressBar,
) -> (Duration, impl Fn(&Transfer) + Send + Sync + use<> + 'static) {
    let (screen, spinner) = (screen.clone(), spinner.clone());
    let every = if screen.is_terminal() { Duration::from_millis(100) } else { Duration::from_secs(5) };
    let tell = move |transfer: &Transfer| match (screen.format(), transfer) {
        (LogFormat::Json, _) => screen.json(transfer),
        (LogFormat::Text, Transfer::Download { .. }) if screen.is_terminal() => {
            spinner.set_message(transfer.to_string())
        }
        (LogFormat::Text, _) => screen.line(&transfer.to_string()),
    };
    (every, tell)
}
