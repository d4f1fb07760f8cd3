//! Progress bars and spinners on the terminal. They are hidden if standard error is not a terminal.

use super::Screen;
use ballast_adapter::Progress;
use indicatif::{ProgressBar, ProgressStyle};
use std::borrow::Cow;
use std::cell::OnceCell;
use std::time::Duration;

/// A spinner for an activity of unknown length.
pub(crate) fn spinner(screen: &Screen, message: impl Into<Cow<'static, str>>) -> ProgressBar {
    let spinner = screen.bars().add(ProgressBar::new_spinner().with_message(message));
    spinner.enable_steady_tick(Duration::from_millis(100));
    spinner
}

/// A progress bar with `length` steps.
pub(crate) fn bar(screen: &Screen, what: &'static str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix} [{bar:28}] {pos}/{len}  {msg}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
    screen.bars().add(ProgressBar::new(length).with_style(style).with_prefix(what))
}

/// Shows a bar from the first step that `work` reports to its end.
pub(crate) fn during<T>(screen: &Screen, what: &'static str, work: impl FnOnce(Progress<'_>) -> T) -> T {
    let shown = OnceCell::new();
    let result = work(&|all| shown.get_or_init(|| bar(screen, what, all as u64)).inc(1));
    if let Some(bar) = shown.get() {
        bar.finish_and_clear();
    }
    result
}
