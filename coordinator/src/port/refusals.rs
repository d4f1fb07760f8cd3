//! Reports refused clients without flooding the output: a client may retry every few seconds.

use crate::messages::progress::RunEvent;
use ballast_common::ErrorCode;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::{sync::broadcast, time::Instant};

/// Minimum time before the same refusal is reported again.
const PAUSE: Duration = Duration::from_secs(60);
/// Maximum number of different refusals reported within that time.
const MOST: usize = 32;

/// Reports refused clients as warnings.
pub(crate) struct Refusals {
    events: broadcast::Sender<RunEvent>,
    told: Mutex<Deduplicator<(IpAddr, ErrorCode)>>,
}

impl Refusals {
    pub(crate) fn new(events: broadcast::Sender<RunEvent>) -> Self {
        Self { events, told: Mutex::default() }
    }

    /// Reports a refused client with the reason.
    pub(crate) fn tell(&self, peer: IpAddr, code: ErrorCode, why: &str) {
        let times = self.told.lock().unwrap_or_else(PoisonError::into_inner).times((peer, code), Instant::now());
        if let Some(times) = times {
            let message = format!("refused {peer} ({code}): {why}{}", again(times));
            // There may be no receiver.
            let _ = self.events.send(RunEvent::Warning { message });
        }
    }
}

/// A phrase with the number of repetitions since the last report.
pub(crate) fn again(times: u32) -> String {
    if times > 1 { format!(" ({times} times since this was last said)") } else { String::new() }
}

/// Suppresses repeated messages within [`PAUSE`] and counts them.
#[derive(Debug)]
pub(crate) struct Deduplicator<K>(BTreeMap<K, Told>);

#[derive(Debug)]
struct Told {
    at: Instant,
    /// Number of suppressed repetitions.
    since: u32,
}

impl<K: Ord> Default for Deduplicator<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Deduplicator<K> {
    /// Counts an occurrence. Returns the number since the last report if it should be reported now, otherwise `None`.
    pub(crate) fn times(&mut self, what: K, now: Instant) -> Option<u32> {
        let recent = |told: &Told| now.duration_since(told.at) < PAUSE;
        if let Some(told) = self.0.get_mut(&what) {
            told.since = told.since.saturating_add(1);
            if recent(told) {
                return None;
            }
            let times = told.since;
            *told = Told { at: now, since: 0 };
            return Some(times);
        }
        if self.0.len() >= MOST {
            self.0.retain(|_, told| recent(told));
        }
        if self.0.len() >= MOST {
            return None;
        }
        self.0.insert(what, Told { at: now, since: 0 });
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stray_is_told_once_a_minute_with_how_often_it_came() {
        let (began, mut told) = (Instant::now(), Deduplicator::default());
        let mut times = |who, second| told.times(who, began + Duration::from_secs(second));
        assert_eq!([times("a", 0), times("a", 2), times("b", 3), times("a", 59)], [Some(1), None, Some(1), None]);
        assert_eq!([times("a", 60), times("a", 61), times("b", 200)], [Some(3), None, Some(1)]);
        assert_eq!((again(1), again(3)), (String::new(), " (3 times since this was last said)".to_owned()));
    }

    #[test]
    fn a_flood_is_cut_off_and_forgotten() {
        let (began, mut told) = (Instant::now(), Deduplicator::default());
        let flood = (0..10_000).filter(|who| told.times(*who, began).is_some()).count();
        assert_eq!((flood, told.0.len()), (MOST, MOST));
        assert_eq!(told.times(10_000, began + PAUSE), Some(1));
        assert_eq!(told.0.len(), 1);
    }
}
