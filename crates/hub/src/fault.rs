//! Failures of requests: how they are explained, and when a retry makes sense.

use crate::Error;
use crate::environment::Environment;
use crate::repository::Repository;
use reqwest::blocking::Response;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The longest pause requested by the hub that is accepted. Its rate limit applies to five minutes.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) enum Fault {
    /// The hub returned an error status.
    Refused { status: u16, code: String, pause: Option<Duration> },
    /// No connection could be opened; with host and reason.
    Unreachable(String),
    /// The connection broke or stalled. `moved` says whether any data had arrived.
    Cut { reason: String, moved: bool },
    /// The received data is not as announced.
    Damaged(String),
    /// The cache cannot be read or written.
    Disk(String),
}

impl Fault {
    pub(crate) fn refused(answer: &Response) -> Self {
        let code = answer.headers().get("x-error-code").and_then(|code| code.to_str().ok()).unwrap_or_default();
        Self::Refused {
            status: answer.status().as_u16(),
            code: code.to_owned(),
            pause: wanted_pause(answer.headers(), SystemTime::now()),
        }
    }

    pub(crate) fn disk(path: &Path, error: &io::Error) -> Self {
        Self::Disk(format!("{}: {error}", path.display()))
    }

    /// Converts an error of the HTTP client. URLs are left out because those of the content network contain
    /// credentials.
    pub(crate) fn of_request(error: &reqwest::Error, silence: Duration) -> Self {
        if error.is_timeout() && !error.is_connect() {
            return Self::silent(silence);
        }
        let reason = root(error);
        if !error.is_connect() {
            return Self::Cut { reason, moved: false };
        }
        let host = error.url().and_then(reqwest::Url::host_str).unwrap_or("the hub");
        Self::Unreachable(format!("{host}: {reason}"))
    }

    pub(crate) fn silent(silence: Duration) -> Self {
        Self::Cut { reason: format!("nothing arrived for {} s", silence.as_secs_f64()), moved: false }
    }

    /// How long to wait before a retry; `None` if a retry does not help. `planned` is our own next pause. If the hub
    /// was `reached` before, it is probably only away for a while; otherwise the cache may be sufficient.
    pub(crate) fn pause(&self, planned: Duration, reached: bool) -> Option<Duration> {
        match self {
            Self::Refused { status: 429 | 500..=599, pause, .. } => {
                let pause = pause.map_or(planned, |wanted| wanted.max(planned));
                (pause <= LONGEST_PAUSE).then_some(pause)
            }
            Self::Cut { .. } => Some(planned),
            Self::Unreachable(_) if reached && !self.is_certificate_error() => Some(planned),
            Self::Refused { .. } | Self::Unreachable(_) | Self::Damaged(_) | Self::Disk(_) => None,
        }
    }

    /// Whether the server's certificate was refused.
    fn is_certificate_error(&self) -> bool {
        matches!(self, Self::Unreachable(reason) if reason.contains("certificate"))
    }

    /// A short description.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Refused { status: 429, .. } => "the hub has had too many requests (429)".into(),
            Self::Refused { status, .. } => format!("the hub answers with status {status}"),
            Self::Unreachable(reason) => format!("no connection to {reason}"),
            Self::Cut { reason, .. } | Self::Damaged(reason) => reason.clone(),
            Self::Disk(reason) => format!("the cache cannot be used: {reason}"),
        }
    }

    /// The error for the file `what`. Only temporary failures become [`Error::Download`], which suggests a retry.
    pub(crate) fn explain(&self, environment: &Environment, repository: &Repository, what: &str) -> Error {
        let absent = |reason: String| repository.not_found(format!("{repository}: {what}: {reason}"));
        let token = environment.token.as_ref().map(|token| &token.place);
        let advice = match self {
            Self::Refused { status: 401 | 403, code, .. } if code == "GatedRepo" => {
                let page = environment.page(repository);
                let then = token.map(|place| format!("with the account that {place} belongs to"));
                let then = then.unwrap_or_else(|| "and set HF_TOKEN".into());
                return absent(format!("its authors want their licence accepted first: do so on {page}, {then}"));
            }
            // The hub does not reveal whether a private repository exists.
            Self::Refused { status: status @ (401 | 403), .. } => {
                let advice = token.map(|place| format!("{place} has expired or gives no access to it"));
                let advice = advice.unwrap_or_else(|| "it may need a token: set HF_TOKEN".into());
                return absent(format!("the hub refuses it ({status}); check the name, or {advice}"));
            }
            Self::Refused { status: 404, .. } => {
                return absent("the hub does not have it (404); check name and revision".into());
            }
            Self::Refused { pause: Some(pause), .. } if *pause > LONGEST_PAUSE => {
                format!("it asks to be left alone for {} s", pause.as_secs())
            }
            Self::Refused { status: 429, .. } if token.is_none() => {
                "it grants more to those who have a token: set HF_TOKEN".into()
            }
            Self::Unreachable(_) if self.is_certificate_error() => {
                "if your network has an authority of its own, name its certificates in SSL_CERT_FILE".into()
            }
            Self::Unreachable(_) if !environment.proxies.is_empty() => {
                "check the proxy that the environment names".into()
            }
            Self::Damaged(_) => "a proxy may have changed it, or the hub is at fault: try again later".into(),
            Self::Disk(_) => "HF_HUB_CACHE can name another place".into(),
            Self::Refused { .. } | Self::Unreachable(_) | Self::Cut { .. } => {
                "with HF_HUB_OFFLINE=1 only the cache is used".into()
            }
        };
        Error::Download { repo: repository.to_string(), what: format!("{what}: {}; {advice}", self.reason()) }
    }
}

/// The innermost cause; the outer ones only say that a request failed.
pub(crate) fn root(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// The pause requested by a response: a number of seconds or a date. Otherwise the time until the hub's rate limit is
/// reset, as in `"api";r=0;t=55`.
pub(crate) fn wanted_pause(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = |name: &str| headers.get(name)?.to_str().ok().map(str::trim);
    let Some(text) = text(RETRY_AFTER.as_str()) else {
        let seconds = text("ratelimit")?.split(';').find_map(|part| part.trim().strip_prefix("t="))?;
        return seconds.parse().ok().map(Duration::from_secs);
    };
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_seconds_or_a_date() {
        let now = httpdate::parse_http_date("Wed, 21 Oct 2015 07:28:00 GMT").unwrap();
        let wanted = |text: &str| wanted_pause(&HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]), now);
        assert_eq!(wanted("120"), Some(Duration::from_secs(120)));
        assert_eq!(wanted("Wed, 21 Oct 2015 07:28:09 GMT"), Some(Duration::from_secs(9)));
        assert_eq!(wanted("Wed, 21 Oct 2015 07:00:00 GMT"), Some(Duration::ZERO));
        assert_eq!(wanted("soon"), None);
        assert_eq!(wanted_pause(&HeaderMap::new(), now), None);
        // https://huggingface.co/docs/hub/rate-limits
        let limit = HeaderMap::from_iter([("ratelimit".parse().unwrap(), r#""api";r=0;t=55"#.parse().unwrap())]);
        assert_eq!(wanted_pause(&limit, now), Some(Duration::from_secs(55)));
    }

    #[test]
    fn what_may_pass_is_tried_again_after_the_longer_pause() {
        let planned = Duration::from_secs(2);
        let refused = |status, pause: Option<u64>| {
            Fault::Refused { status, code: String::new(), pause: pause.map(Duration::from_secs) }.pause(planned, false)
        };
        assert_eq!(refused(429, Some(7)), Some(Duration::from_secs(7)));
        assert_eq!(refused(503, Some(0)), Some(planned));
        assert_eq!(refused(500, None), Some(planned));
        assert_eq!(refused(429, Some(3600)), None);
        assert_eq!(refused(404, None), None);
        assert_eq!(Fault::Damaged("x".into()).pause(planned, true), None);
        let away = Fault::Unreachable("a.b: connection refused".into());
        assert_eq!((away.pause(planned, false), away.pause(planned, true)), (None, Some(planned)));
        assert_eq!(Fault::Unreachable("a.b: invalid peer certificate".into()).pause(planned, true), None);
    }
}
