//! Failures of requests to a judge: which may pass, which concern one question only, and how the others are explained.

use ballast_common::{ErrorCode, Failure};
use ballast_hub::http;
use std::time::Duration;

/// The longest pause that a server may ask for.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// The longest part of a server's message that is shown, in characters.
const SHOWN: usize = 300;

#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    /// The server answered with an error.
    #[error("status {status}: {text}")]
    Refused { status: u16, text: String, pause: Option<Duration> },
    /// No connection could be opened.
    #[error("no connection: {0}")]
    Unreachable(String),
    /// There was no reply in time.
    #[error("no reply within {} s", .0.as_secs_f64())]
    Silent(Duration),
    /// The connection broke.
    #[error("{0}")]
    Cut(String),
}

impl Fault {
    pub(super) fn of_request(error: &reqwest::Error, limit: Duration) -> Self {
        if error.is_connect() {
            Self::Unreachable(http::reason(error))
        } else if error.is_timeout() {
            Self::Silent(limit)
        } else {
            Self::Cut(http::reason(error))
        }
    }

    /// Whether another attempt may succeed. `reached` says whether the server has ever answered.
    pub(super) fn may_pass(&self, reached: bool) -> bool {
        match self {
            Self::Refused { status, .. } => matches!(status, 408 | 429 | 500..=599),
            Self::Unreachable(_) | Self::Silent(_) => reached,
            Self::Cut(_) => true,
        }
    }

    /// The pause before the next attempt: as the server asks, but not shorter than planned. `None` if it is too long.
    pub(super) fn pause(&self, planned: Duration) -> Option<Duration> {
        let wanted = match self {
            Self::Refused { pause, .. } => pause.unwrap_or_default(),
            Self::Unreachable(_) | Self::Silent(_) | Self::Cut(_) => Duration::ZERO,
        };
        Some(wanted.max(planned)).filter(|pause| *pause <= LONGEST_PAUSE)
    }

    /// Whether the server refuses this question only, for example because it is too long, or harmful for its filter.
    pub(super) fn is_about_the_question(&self) -> bool {
        matches!(self, Self::Refused { status: 400 | 403 | 413 | 422 | 451, .. })
    }

    /// The error that ends the judging.
    pub(super) fn explain(&self, judge: &str) -> Failure {
        let again = "verdicts so far are saved: run the same command again";
        let (code, advice) = match self {
            Self::Refused { pause: Some(pause), .. } if *pause > LONGEST_PAUSE => {
                let message = format!("judge {judge}: {self}; it asks to wait for {} s; {again}", pause.as_secs());
                return Failure::new(ErrorCode::JudgeUnreachable, message);
            }
            Self::Refused { status: 401, .. } => {
                (ErrorCode::JudgeRefused, "set BALLAST_JUDGE_KEY to a key for this endpoint")
            }
            Self::Refused { status: 402, .. } => (ErrorCode::JudgeRefused, "the account has no credit"),
            Self::Refused { status: 300..=399, .. } => {
                (ErrorCode::JudgeRefused, "it has moved: give --judge the new URL")
            }
            Self::Refused { .. } if !self.may_pass(true) => {
                (ErrorCode::JudgeRefused, "check --judge and --judge-model")
            }
            _ => (ErrorCode::JudgeUnreachable, again),
        };
        Failure::new(code, format!("judge {judge}: {self}; {advice}"))
    }
}

/// The beginning of a server's message, on one line.
pub(super) fn excerpt(text: &str) -> String {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let shown: String = words.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).take(SHOWN).collect();
    if shown.is_empty() { "an empty reply".to_owned() } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_status_is_treated_by_its_meaning() {
        let of = |status| Fault::Refused { status, text: "no".into(), pause: None };
        for (status, may_pass, about_the_question, code) in [
            (429, true, false, ErrorCode::JudgeUnreachable),
            (500, true, false, ErrorCode::JudgeUnreachable),
            (503, true, false, ErrorCode::JudgeUnreachable),
            (400, false, true, ErrorCode::JudgeRefused),
            (403, false, true, ErrorCode::JudgeRefused),
            (401, false, false, ErrorCode::JudgeRefused),
            (402, false, false, ErrorCode::JudgeRefused),
            (404, false, false, ErrorCode::JudgeRefused),
            (307, false, false, ErrorCode::JudgeRefused),
        ] {
            let fault = of(status);
            assert_eq!(
                (fault.may_pass(true), fault.is_about_the_question()),
                (may_pass, about_the_question),
                "{status}"
            );
            assert_eq!(fault.explain("m").code, code, "{status}");
        }
    }

    #[test]
    fn the_server_decides_how_long_to_wait() {
        let planned = Duration::from_secs(2);
        let pause = |seconds: Option<u64>| {
            Fault::Refused { status: 429, text: String::new(), pause: seconds.map(Duration::from_secs) }.pause(planned)
        };
        assert_eq!(pause(Some(7)), Some(Duration::from_secs(7)));
        assert_eq!((pause(Some(0)), pause(None)), (Some(planned), Some(planned)));
        assert_eq!(pause(Some(3600)), None);
        // A server that has never answered is probably not the right one.
        for fault in [Fault::Unreachable("refused".into()), Fault::Silent(planned)] {
            assert_eq!((fault.may_pass(false), fault.may_pass(true)), (false, true), "{fault}");
        }
    }
}
