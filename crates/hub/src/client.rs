//! HTTP requests to the hub.

use super::certificates;
use crate::Error;
use crate::environment::Environment;
use crate::fault::{Fault, root};
use reqwest::blocking::{Client as Http, Response};
use reqwest::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, ETAG, HeaderMap, LOCATION, RANGE};
use reqwest::redirect::Policy;
use reqwest::{Method, Url};
use std::io::Read;
use std::time::Duration;

/// Time limit for opening a connection. A firewall may drop the packets silently, and then the cache is used.
const CONNECTING: Duration = Duration::from_secs(10);
/// Maximum number of redirects per file.
const REDIRECTIONS: usize = 10;
/// Size limit of an API response: a list of about 100,000 files.
const LONGEST_ANSWER: u64 = 64 << 20;

/// HTTP client for the hub, with the proxies of the environment.
pub(crate) struct Client {
    http: Http,
    environment: Environment,
}

/// Properties of a file on the hub.
#[derive(Clone, Debug)]
pub(crate) struct RemoteFile {
    /// Identifies the version of the content; for large files it is their SHA-256.
    pub(crate) etag: String,
    pub(crate) size: u64,
}

impl Client {
    pub(crate) fn new(environment: &Environment) -> Result<Self, Error> {
        // Only follow redirects on the same host. The headers of a redirect to another host describe the file, and the
        // token must not be sent there.
        let near = Policy::custom(|attempt| {
            let same = attempt.previous().last().is_some_and(|last| last.origin() == attempt.url().origin());
            if same && attempt.previous().len() <= REDIRECTIONS { attempt.follow() } else { attempt.stop() }
        });
        // Only the proxies from our own settings.
        let direct = Http::builder().no_proxy();
        let http = environment.proxies.iter().fold(direct, |builder, proxy| builder.proxy(proxy.clone()));
        let http = http
            .user_agent(concat!("ballast/", env!("CARGO_PKG_VERSION")))
            .tls_backend_preconfigured(certificates::tls()?)
            .redirect(near)
            .connect_timeout(environment.silence.min(CONNECTING))
            .timeout(environment.silence)
            .build()
            .map_err(|e| Error::NotFound(format!("the hub's client cannot be set up: {}", root(&e))))?;
        Ok(Self { http, environment: environment.clone() })
    }

    /// Sends a request to the hub's API.
    pub(crate) fn json<T: serde::de::DeserializeOwned>(&self, url: &Url) -> Result<T, Fault> {
        let mut text = Vec::new();
        let read = self.get(url, 0)?.take(LONGEST_ANSWER).read_to_end(&mut text);
        read.map_err(|e| self.cut(&e, false))?;
        serde_json::from_slice(&text).map_err(|e| Fault::Damaged(format!("the hub's answer is malformed: {e}")))
    }

    /// Requests the properties of a file without its content.
    pub(crate) fn describe(&self, url: &Url) -> Result<RemoteFile, Fault> {
        let (mut url, mut etag) = (url.clone(), None);
        for _ in 0..REDIRECTIONS {
            let answer = self.send(Method::HEAD, &url, 0)?;
            let next = redirect_target(&answer)?;
            let headers = answer.headers();
            let of_file =
                |linked: &str, own| text(headers, linked).or_else(|| text(headers, own).filter(|_| next.is_none()));
            etag = etag.or_else(|| of_file("x-linked-etag", ETAG.as_str()));
            let size = of_file("x-linked-size", CONTENT_LENGTH.as_str()).and_then(|size| size.parse().ok());
            match (&etag, size, next) {
                (Some(etag), Some(size), _) => return Ok(RemoteFile { etag: blob_name(etag)?, size }),
                (_, _, Some(next)) => url = next,
                (_, _, None) => break,
            }
        }
        Err(Fault::Damaged("the hub's answer is malformed: it names neither version nor length".into()))
    }

    /// Requests a file's content from byte `from` on. With status 200 the response contains the whole file.
    pub(crate) fn get(&self, url: &Url, from: u64) -> Result<Response, Fault> {
        let mut url = url.clone();
        for _ in 0..REDIRECTIONS {
            let answer = self.send(Method::GET, &url, from)?;
            match redirect_target(&answer)? {
                Some(next) => url = next,
                None => return Ok(answer),
            }
        }
        Err(Fault::Damaged("the hub's answer is malformed: it redirects for ever".into()))
    }

    /// Converts an error while a response was read.
    pub(crate) fn cut(&self, error: &std::io::Error, moved: bool) -> Fault {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<reqwest::Error>());
        let fault = inner.map_or_else(
            || Fault::Cut { reason: error.to_string(), moved },
            |inner| Fault::of_request(inner, self.environment.silence),
        );
        match fault {
            Fault::Cut { reason, .. } => Fault::Cut { reason, moved },
            other => other,
        }
    }

    fn send(&self, method: Method, url: &Url, from: u64) -> Result<Response, Fault> {
        // Compressed responses would have another length and no ranges.
        let mut request = self.http.request(method, url.clone()).header(ACCEPT_ENCODING, "identity");
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        if let Some(token) =
            self.environment.token.as_ref().filter(|_| url.origin() == self.environment.endpoint.origin())
        {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.secret));
        }
        let answer = request.send().map_err(|e| Fault::of_request(&e, self.environment.silence))?;
        if answer.status().is_client_error() || answer.status().is_server_error() {
            return Err(Fault::refused(&answer));
        }
        Ok(answer)
    }
}

/// The target of a redirect; `None` if the response is not one.
fn redirect_target(answer: &Response) -> Result<Option<Url>, Fault> {
    if !answer.status().is_redirection() {
        return Ok(None);
    }
    let next = text(answer.headers(), LOCATION.as_str()).and_then(|location| answer.url().join(&location).ok());
    next.map(Some).ok_or_else(|| Fault::Damaged("the hub's answer is malformed: it redirects to nowhere".into()))
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name)?.to_str().ok().map(str::to_owned)
}

/// The name of a version in the cache.
fn blob_name(etag: &str) -> Result<String, Fault> {
    let name = etag.trim_start_matches("W/").trim_matches('"');
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if name.is_empty() || name.len() > 128 || !name.chars().all(plain) {
        return Err(Fault::Damaged(format!("the hub's answer is malformed: {etag:?} names no version")));
    }
    Ok(name.to_owned())
}
