//! The key for an endpoint, which must not appear anywhere else.

use ballast_common::{ErrorCode, Failure};
use ballast_hub::http::is_loopback;
use reqwest::Url;
use reqwest::header::HeaderValue;

/// The variable for the key of the judge.
const OWN: &str = "BALLAST_JUDGE_KEY";
/// The variable that OpenAI's tools use.
const OPENAI: &str = "OPENAI_API_KEY";

/// A key. It has no `Debug` text.
pub(super) struct Key {
    secret: String,
    header: HeaderValue,
}

impl Key {
    /// Reads the key for the server at `url` from environment variables. If `BALLAST_JUDGE_KEY` is set, even to nothing, it decides.
    ///
    /// # Errors
    /// `Usage` when it cannot be a key, or would cross a network unencrypted without having been set for this server.
    pub(super) fn read(url: &Url, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, Failure> {
        let own = variable(OWN).map(|secret| (OWN, secret));
        let found = own.or_else(|| Some((OPENAI, variable(OPENAI)?)));
        let Some((name, secret)) = found.map(|(name, secret)| (name, secret.trim().to_owned())) else {
            return Ok(None);
        };
        if secret.is_empty() {
            return Ok(None);
        }
        if name == OPENAI && url.scheme() != "https" && !is_loopback(url) {
            let host = url.host_str().unwrap_or_default();
            let message = format!(
                "--judge: {OPENAI} is not sent to {host} without encryption; use https, or set {OWN} to the key of this server, or to \
                 nothing"
            );
            return Err(Failure::new(ErrorCode::Usage, message));
        }
        // `HeaderValue` would also accept bytes that are no ASCII.
        let header = Some(&secret).filter(|secret| secret.bytes().all(|byte| byte.is_ascii_graphic()));
        let header = header.and_then(|secret| HeaderValue::from_str(&format!("Bearer {secret}")).ok());
        let Some(mut header) = header else {
            let message = format!("{name} holds characters that are not allowed in a key");
            return Err(Failure::new(ErrorCode::Usage, message));
        };
        header.set_sensitive(true);
        Ok(Some(Self { secret, header }))
    }

    /// The value of the `Authorization` header.
    pub(super) fn header(&self) -> HeaderValue {
        self.header.clone()
    }

    /// The text without the key.
    pub(super) fn removed_from(&self, text: &str) -> String {
        text.replace(&self.secret, "[key]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str, variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
        let key = Key::read(&Url::parse(url).unwrap(), variable).map_err(|failure| failure.message)?;
        Ok(key.map(|key| key.header().to_str().unwrap().to_owned()))
    }

    #[test]
    fn the_own_variable_comes_first() {
        let both = [("OPENAI_API_KEY", "theirs"), ("BALLAST_JUDGE_KEY", " mine\n")];
        assert_eq!(read("https://a.b", &both), Ok(Some("Bearer mine".into())));
        assert_eq!(read("https://a.b", &both[..1]), Ok(Some("Bearer theirs".into())));
        assert_eq!(read("https://a.b", &[both[0], ("BALLAST_JUDGE_KEY", "")]), Ok(None));
        assert_eq!(read("https://a.b", &[]), Ok(None));
    }

    #[test]
    fn a_key_for_openai_does_not_cross_a_network_unencrypted() {
        let theirs = [("OPENAI_API_KEY", "theirs")];
        assert_eq!(read("http://localhost:8000", &theirs), Ok(Some("Bearer theirs".into())));
        let refused = read("http://judge.example", &theirs).unwrap_err();
        assert!(refused.contains("BALLAST_JUDGE_KEY") && !refused.contains("theirs"), "{refused}");
        assert_eq!(read("http://judge.example", &[("BALLAST_JUDGE_KEY", "mine")]), Ok(Some("Bearer mine".into())));
    }

    #[test]
    fn what_is_no_key_is_refused_without_showing_it() {
        for secret in ["two words", "k\u{e9}y", "a\nb"] {
            let refused = read("https://a.b", &[("BALLAST_JUDGE_KEY", secret)]).unwrap_err();
            assert_eq!(refused, "BALLAST_JUDGE_KEY holds characters that are not allowed in a key");
        }
    }
}
