//! Draws what the libraries report: as spinners and bars on a terminal, as lines, or as JSON.

use super::progress::{Presenter, human};
use super::{Screen, bars};
use crate::args::LogFormat;
use crate::version::BUILD;
use ballast_common::counted;
use ballast_coordinator::{Progress, RunEvent};
use ballast_data::PreparedSet;
use ballast_hub::Transfer;
use ballast_launch::{Activity, Context, Counter, Downloads, Event, Reporter};
use indicatif::ProgressBar;
use serde_json::json;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time between progress lines without a terminal.
const TOLD_EVERY: Duration = Duration::from_secs(10);

impl Screen {
    /// This build, reporting to this screen.
    pub(crate) fn context(&self) -> Context<'_> {
        Context { build: BUILD, reporter: self }
    }
}

impl Reporter for Screen {
    fn note(&self, text: &str) {
        Screen::note(self, text);
    }

    fn warn(&self, text: &str) {
        self.event(Event::Workers(&RunEvent::Warning { message: text.to_owned() }));
    }

    fn event(&self, event: Event<'_>) {
        match (event, self.format()) {
            (Event::Workers(event), _) => Presenter::new(self.clone(), 1).show(event, &Progress::default()),
            (Event::Prepared(PreparedSet { sha256, stats, .. }), LogFormat::Json) => {
                self.json(&json!({"event": "prepared", "sha256": sha256, "stats": stats}));
            }
            (Event::Prepared(PreparedSet { stats, .. }), LogFormat::Text) => {
                let (samples, tokens) = (counted(stats.samples, "sample"), counted(stats.tokens, "token"));
                self.line(&format!("data: {samples}, {tokens} ({} with loss)", stats.loss_tokens));
            }
            (Event::Farewell { workers, patience }, LogFormat::Json) => {
                self.json(&json!({"event": "farewell", "workers": workers, "seconds": patience.as_secs_f64()}));
            }
            (Event::Farewell { workers, patience }, LogFormat::Text) => self.line(&format!(
                "telling workers that still come that the run is over: up to {workers}, for up to {patience:?} (cluster.farewell_ms)"
            )),
        }
    }

    fn begin(&self, what: &str) -> Box<dyn Activity> {
        Box::new(Spinner { screen: self.clone(), spinner: bars::spinner(self, what.to_owned()) })
    }

    fn count(&self, what: &'static str, total: usize) -> Box<dyn Counter> {
        let (bar, now) = (bars::bar(self, what, total as u64), Instant::now());
        let so_far = Mutex::new(SoFar { items: 0, tokens: 0, told: now });
        Box::new(Pace { screen: self.clone(), bar, what, total, began: now, so_far })
    }
}

struct Spinner {
    screen: Screen,
    spinner: ProgressBar,
}

impl Activity for Spinner {
    fn describe(&self, what: &str) {
        self.spinner.set_message(what.to_owned());
    }

    fn downloads(&self) -> Downloads {
        let (screen, spinner) = (self.screen.clone(), self.spinner.clone());
        let every = if screen.is_terminal() { Duration::from_millis(100) } else { Duration::from_secs(5) };
        let watch = move |transfer: &Transfer| match (screen.format(), transfer) {
            (LogFormat::Json, _) => screen.json(transfer),
            (LogFormat::Text, Transfer::Download { .. }) if screen.is_terminal() => {
                spinner.set_message(transfer.to_string())
            }
            (LogFormat::Text, _) => screen.line(&transfer.to_string()),
        };
        Downloads { every, watch: Box::new(watch) }
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        self.spinner.finish_and_clear();
    }
}

/// Shows how fast items come, and how long the rest takes: a bar on a terminal, otherwise lines.
struct Pace {
    screen: Screen,
    bar: ProgressBar,
    what: &'static str,
    total: usize,
    began: Instant,
    so_far: Mutex<SoFar>,
}

struct SoFar {
    items: usize,
    tokens: u64,
    /// When the last line was printed.
    told: Instant,
}

impl Counter for Pace {
    fn done(&self, items: usize, tokens: u64) {
        let mut so_far = self.so_far.lock().unwrap_or_else(PoisonError::into_inner);
        so_far.items += items;
        so_far.tokens += tokens;
        let seconds = self.began.elapsed().as_secs_f64().max(1e-3);
        let left = seconds / so_far.items.max(1) as f64 * self.total.saturating_sub(so_far.items) as f64;
        let speed = (so_far.tokens > 0).then(|| format!("{:.0} tokens/s  ", so_far.tokens as f64 / seconds));
        let pace = format!("{}ETA {}", speed.unwrap_or_default(), human(Duration::from_secs_f64(left)));
        self.bar.inc(items as u64);
        self.bar.set_message(pace.clone());
        if !self.screen.is_terminal() && (so_far.told.elapsed() > TOLD_EVERY || so_far.items == self.total) {
            so_far.told = Instant::now();
            self.screen.note(&format!("{}: {} of {}  {pace}", self.what, so_far.items, self.total));
        }
    }
}

impl Drop for Pace {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
