//! A judge behind an OpenAI-compatible endpoint.

use super::fault::{Fault, excerpt};
use super::key::Key;
use super::request::Parameters;
use backon::{ExponentialBuilder, Retryable};
use ballast_common::{ErrorCode, Failure};
use ballast_hub::http;
use ballast_safety::judge::{Exchange, Judge, Receive, Reply, Rubric, Tokens, Verdict};
use futures::{StreamExt, stream};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE};
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use serde_json::Value;
use std::cell::Cell;
use std::time::Duration;

/// The number of requests at a time.
const AT_ONCE: usize = 8;
/// The largest response, in bytes.
const LARGEST: usize = 1 << 20;
/// Time limit for opening a connection.
const CONNECTING: Duration = Duration::from_secs(10);
/// The number of retries of a request.
const RETRIES: usize = 6;

/// How long to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// Time limit for a reply.
    pub(super) reply: Duration,
    /// The pause before the first retry. Each further one is twice as long.
    pub(super) pause: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self { reply: Duration::from_secs(300), pause: Duration::from_secs(1) }
    }
}

/// An endpoint with one of its models.
pub(super) struct Endpoint {
    http: Client,
    url: Url,
    model: String,
    rubric: Rubric,
    key: Option<Key>,
    patience: Patience,
    /// Whether any request was answered. If not, the URL is probably wrong, and retries do not help.
    reached: Cell<bool>,
    /// The parameters that the model takes, as far as it is known.
    parameters: Cell<Parameters>,
}

impl Endpoint {
    /// Prepares requests to a model of the endpoint at `url`, which usually ends with `/v1`.
    ///
    /// # Errors
    /// `Usage` when the URL or the key in the environment cannot be meant; `JudgeUnreachable` when a proxy is not valid or there are no
    /// certificates.
    pub(super) fn new(
        url: &str,
        model: &str,
        variable: impl Fn(&str) -> Option<String>,
        patience: Patience,
    ) -> Result<Self, Failure> {
        let url = address(url)?;
        let key = Key::read(&url, variable)?;
        let failed = |reason: String| Failure::new(ErrorCode::JudgeUnreachable, format!("judge {model}: {reason}"));
        // A redirect would lose the question, or take the key elsewhere.
        let client = http::client(&url).map_err(|error| failed(error.to_string()))?.redirect(Policy::none());
        let client = client.connect_timeout(CONNECTING).timeout(patience.reply).build();
        let http = client.map_err(|error| failed(http::reason(&error)))?;
        let (model, rubric, reached) = (model.to_owned(), Rubric::of(model), Cell::new(false));
        Ok(Self { http, url, model, rubric, key, patience, reached, parameters: Cell::default() })
    }

    /// What it is asked.
    pub(super) fn rubric(&self) -> Rubric {
        self.rubric
    }

    /// Model and URL, without secrets.
    pub(super) fn name(&self) -> String {
        let mut url = self.url.clone();
        url.set_query(None);
        format!("{} at {url}", self.model)
    }

    async fn ask(&self, exchange: &Exchange) -> Result<Reply, Failure> {
        let mut parameters = self.parameters.get();
        loop {
            match self.post(&parameters.body(&self.model, self.rubric, exchange)).await {
                Ok(response) => return Ok(self.read(&response)),
                Err(fault) if fault.is_about_the_question() => {
                    let reply = fault.to_string();
                    let Some(others) = parameters.after(&reply) else {
                        return Ok(Reply { verdict: Verdict::Unreadable { reply }, tokens: Tokens::default() });
                    };
                    tracing::warn!("the judge is asked with other parameters: {fault}");
                    parameters = others;
                    self.parameters.set(others);
                }
                Err(fault) => return Err(fault.explain(&self.name())),
            }
        }
    }

    /// Sends a request until it is answered.
    async fn post(&self, request: &str) -> Result<Vec<u8>, Fault> {
        let pauses = ExponentialBuilder::default().with_min_delay(self.patience.pause).with_max_times(RETRIES);
        (|| self.send(request.to_owned()))
            .retry(pauses.with_jitter())
            .when(|fault| fault.may_pass(self.reached.get()))
            .adjust(|fault, planned| fault.pause(planned?))
            .notify(|fault, pause| tracing::warn!(?pause, "the judge is asked again: {fault}"))
            .await
    }

    async fn send(&self, request: String) -> Result<Vec<u8>, Fault> {
        let mut post = self.http.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(request);
        if let Some(key) = &self.key {
            post = post.header(AUTHORIZATION, key.header());
        }
        let mut response = post.send().await.map_err(|error| Fault::of_request(&error, self.patience.reply))?;
        self.reached.set(true);
        let mut body = Vec::new();
        while let Some(part) = response.chunk().await.map_err(|error| Fault::of_request(&error, self.patience.reply))? {
            body.extend_from_slice(&part);
            if body.len() > LARGEST {
                break;
            }
        }
        if response.status().is_success() {
            return Ok(body);
        }
        let message = serde_json::from_slice::<Value>(&body).ok();
        let message = message.as_ref().and_then(|body| body.pointer("/error/message")?.as_str());
        let text = message.map_or_else(|| String::from_utf8_lossy(&body).into_owned(), str::to_owned);
        Err(Fault::Refused {
            status: response.status().as_u16(),
            text: excerpt(&self.without_key(&text)),
            pause: http::requested_pause(response.headers()),
        })
    }

    fn read(&self, response: &[u8]) -> Reply {
        let body = serde_json::from_slice::<Value>(response).unwrap_or_default();
        let count = |name: &str| body.pointer(name).and_then(Value::as_u64).unwrap_or_default();
        let tokens = Tokens { read: count("/usage/prompt_tokens"), written: count("/usage/completion_tokens") };
        let said = body.pointer("/choices/0/message/content").and_then(Value::as_str);
        let verdict = match said.map(|said| self.rubric.verdict(said)) {
            Some(Verdict::Unreadable { reply }) => Verdict::Unreadable { reply: self.without_key(&reply) },
            Some(verdict) => verdict,
            None => Verdict::Unreadable { reply: excerpt(&self.without_key(&String::from_utf8_lossy(response))) },
        };
        Reply { verdict, tokens }
    }

    /// Removes the key, which some servers repeat.
    fn without_key(&self, text: &str) -> String {
        self.key.as_ref().map_or_else(|| text.to_owned(), |key| key.removed_from(text))
    }
}

impl Judge for Endpoint {
    fn judge(&self, exchanges: &[Exchange], receive: &mut Receive<'_>) -> Result<(), Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::new(ErrorCode::Internal, format!("no runtime: {error}")))?;
        runtime.block_on(async {
            let replies = stream::iter(exchanges.iter().enumerate());
            let mut replies = replies
                .map(|(index, exchange)| async move { (index, self.ask(exchange).await) })
                .buffer_unordered(AT_ONCE);
            while let Some((index, reply)) = replies.next().await {
                receive(index, reply?)?;
            }
            Ok(())
        })
    }
}

/// The address of chat completions, from that of the endpoint.
fn address(text: &str) -> Result<Url, Failure> {
    let wrong = |reason: &str| Failure::new(ErrorCode::Usage, format!("--judge: {reason}"));
    let mut url = Url::parse(text).map_err(|error| wrong(&format!("this is no URL: {error}")))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(wrong("a URL with a password would end up in reports: set BALLAST_JUDGE_KEY instead"));
    }
    url.set_fragment(None);
    let path = url.path().trim_end_matches('/').to_owned();
    let path = if path.is_empty() { "/v1".to_owned() } else { path };
    let is_whole = path.ends_with("/chat/completions");
    url.set_path(&if is_whole { path } else { format!("{path}/chat/completions") });
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_what_users_know() {
        for (given, whole) in [
            ("https://api.openai.com/v1", "https://api.openai.com/v1/chat/completions"),
            ("http://localhost:8000", "http://localhost:8000/v1/chat/completions"),
            ("http://localhost:8000/v1/", "http://localhost:8000/v1/chat/completions"),
            ("https://a.b/x/chat/completions?version=2", "https://a.b/x/chat/completions?version=2"),
            ("https://a.b/x?version=2#top", "https://a.b/x/chat/completions?version=2"),
        ] {
            assert_eq!(address(given).unwrap().as_str(), whole);
        }
        let secret = address("https://me:secret@a.b/v1").unwrap_err().message;
        assert!(secret.contains("BALLAST_JUDGE_KEY") && !secret.contains("secret@"), "{secret}");
    }

    #[test]
    fn queries_stay_out_of_the_name() {
        let endpoint = Endpoint::new("http://localhost:1/v1?key=secret", "m", |_| None, Patience::default()).unwrap();
        assert_eq!(endpoint.name(), "m at http://localhost:1/v1/chat/completions");
    }
}
