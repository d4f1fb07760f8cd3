//! Reports the progress of downloads.

use serde::Serialize;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Interval between log lines.
const BETWEEN_LINES: Duration = Duration::from_secs(5);
/// Time after which the mean speed is meaningful.
const SETTLING: Duration = Duration::from_millis(500);
/// Downloads of fewer bytes are only reported if they take long.
const FEW: u64 = 10_000_000;

/// The progress of a download.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Transfer {
    /// Files are being downloaded.
    Download {
        /// The source, such as `hf:owner/name`.
        source: String,
        /// Number of bytes downloaded.
        bytes: u64,
        /// Total number of bytes.
        total: u64,
        /// Mean speed; 0 during the first half second.
        bytes_per_second: f64,
    },
    /// The download is delayed.
    DownloadWaits {
        /// The source, such as `hf:owner/name`.
        source: String,
        /// The reason, and how long it waits.
        reason: String,
    },
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Download { source, bytes, total, bytes_per_second } => {
                let (unit, name, digits) = unit(*total);
                write!(
                    f,
                    "downloading {source}: {:.digits$} of {:.digits$} {name}",
                    *bytes as f64 / unit,
                    *total as f64 / unit
                )?;
                if *bytes_per_second < 1.0 || bytes >= total {
                    return Ok(());
                }
                let left = (total - bytes) as f64 / bytes_per_second;
                write!(f, ", {}/s, ETA {}", Size(*bytes_per_second as u64), TimeLeft(left.ceil() as u64))
            }
            Self::DownloadWaits { source, reason } => write!(f, "downloading {source}: {reason}"),
        }
    }
}

/// The unit for this many bytes, its name, and its number of decimal places.
fn unit(bytes: u64) -> (f64, &'static str, usize) {
    match bytes {
        1_000_000_000.. => (1e9, "GB", 2),
        1_000_000.. => (1e6, "MB", 0),
        _ => (1e3, "kB", 0),
    }
}

/// A number of bytes with its unit.
pub(crate) struct Size(pub(crate) u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, name, digits) = unit(self.0);
        write!(f, "{:.digits$} {name}", self.0 as f64 / unit)
    }
}

/// A remaining time in seconds.
struct TimeLeft(u64);

impl fmt::Display for TimeLeft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0 / 3600, self.0 / 60 % 60, self.0 % 60) {
            (0, 0, seconds) => write!(f, "{seconds}s"),
            (0, minutes, seconds) => write!(f, "{minutes}m{seconds:02}s"),
            (hours, minutes, _) => write!(f, "{hours}h{minutes:02}m"),
        }
    }
}

/// Receives progress reports.
#[derive(Clone)]
pub(crate) struct Watcher {
    tell: Arc<dyn Fn(&Transfer) + Send + Sync>,
    /// Minimum time between two reports about arriving bytes.
    every: Duration,
}

impl Watcher {
    pub(crate) fn new(every: Duration, tell: impl Fn(&Transfer) + Send + Sync + 'static) -> Self {
        Self { tell: Arc::new(tell), every }
    }

    /// Writes the reports to the log.
    pub(crate) fn log() -> Self {
        Self::new(BETWEEN_LINES, |transfer| match transfer {
            Transfer::Download { .. } => tracing::info!("{transfer}"),
            Transfer::DownloadWaits { .. } => tracing::warn!("{transfer}"),
        })
    }

    pub(crate) fn waits(&self, source: &str, reason: String) {
        (self.tell)(&Transfer::DownloadWaits { source: source.to_owned(), reason });
    }
}

/// Counts the downloaded bytes of some files.
pub(crate) struct Meter {
    watcher: Watcher,
    source: String,
    total: u64,
    state: Mutex<MeterState>,
}

struct MeterState {
    bytes: u64,
    /// The part that was downloaded earlier.
    kept: u64,
    began: Instant,
    told: Instant,
}

impl Meter {
    /// Starts to count `total` bytes, of which `kept` were downloaded earlier. Reports large downloads immediately.
    pub(crate) fn start(watcher: &Watcher, source: String, total: u64, kept: u64) -> Self {
        let now = Instant::now();
        let state = Mutex::new(MeterState { bytes: kept, kept, began: now, told: now });
        let meter = Self { watcher: watcher.clone(), source, total, state };
        if total.saturating_sub(kept) > FEW {
            meter.tell(kept, 0.0);
        }
        meter
    }

    /// Updates the count when the size of a file changes. It also shrinks when a damaged file is deleted.
    pub(crate) fn moved(&self, from: u64, to: u64) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.bytes = (state.bytes + to).saturating_sub(from);
        let now = Instant::now();
        let done = to > from && state.bytes >= self.total && self.total - state.kept.min(self.total) > FEW;
        if done || now - state.told >= self.watcher.every {
            state.told = now;
            let (bytes, arrived, time) = (state.bytes, state.bytes.saturating_sub(state.kept), now - state.began);
            let speed = if time < SETTLING { 0.0 } else { arrived as f64 / time.as_secs_f64() };
            drop(state);
            self.tell(bytes, speed);
        }
    }

    pub(crate) fn waits(&self, reason: String) {
        self.watcher.waits(&self.source, reason);
    }

    fn tell(&self, bytes: u64, bytes_per_second: f64) {
        let (source, total) = (self.source.clone(), self.total);
        (self.watcher.tell)(&Transfer::Download { source, bytes: bytes.min(total), total, bytes_per_second });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_how_much_how_fast_and_how_long() {
        let line = |bytes, total, bytes_per_second| {
            Transfer::Download { source: "hf:org/name".into(), bytes, total, bytes_per_second }.to_string()
        };
        assert_eq!(
            line(1_200_000_000, 5_000_000_000, 4e7),
            "downloading hf:org/name: 1.20 of 5.00 GB, 40 MB/s, ETA 1m35s"
        );
        assert_eq!(line(0, 269_060_552, 0.0), "downloading hf:org/name: 0 of 269 MB");
        assert_eq!(line(69_060_552, 269_060_552, 2e5), "downloading hf:org/name: 69 of 269 MB, 200 kB/s, ETA 16m40s");
        assert_eq!(line(861, 861, 9e3), "downloading hf:org/name: 1 of 1 kB");
    }
}
