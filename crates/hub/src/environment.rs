//! Reads the settings for the hub from environment variables, with the names and precedence of `huggingface_hub`.

use crate::Error;
use crate::repository::Repository;
use reqwest::{NoProxy, Proxy, Url};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
/// Default time that a transfer may stall.
const SILENCE: Duration = Duration::from_secs(60);

/// Creates a proxy, from its address, for some kind of URLs.
type NewProxy = fn(String) -> reqwest::Result<Proxy>;

/// The variables for proxies, with the URLs that they apply to.
const PROXIES: [([&str; 2], NewProxy); 3] = [
    (["HTTPS_PROXY", "https_proxy"], |address| Proxy::https(address)),
    (["HTTP_PROXY", "http_proxy"], |address| Proxy::http(address)),
    (["ALL_PROXY", "all_proxy"], |address| Proxy::all(address)),
];

/// The access token of the hub.
#[derive(Clone)]
pub(crate) struct Token {
    /// The variable or file that contains it.
    pub(crate) place: String,
    pub(crate) secret: String,
}

/// The settings.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) cache: PathBuf,
    pub(crate) endpoint: Url,
    pub(crate) token: Option<Token>,
    /// The variable that disables access to the hub, if it is set.
    pub(crate) offline: Option<&'static str>,
    pub(crate) silence: Duration,
    /// The first one that applies to a URL is used.
    pub(crate) proxies: Vec<Proxy>,
}

impl Environment {
    pub(crate) fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let first = |names: &[&'static str]| first(&variable, names);
        let path = |names: &[&'static str]| {
            let Some((name, value)) = first(names) else { return Ok(None) };
            let home = || first(&["HOME"]).map(|(_, home)| PathBuf::from(home));
            let path = match (value.strip_prefix('~').map(|rest| rest.trim_start_matches('/')), home()) {
                (Some(rest), Some(home)) if value == "~" || value.starts_with("~/") => home.join(rest),
                _ => PathBuf::from(&value),
            };
            std::path::absolute(&path).map(Some).map_err(|e| Error::NotFound(format!("{name} = {value}: {e}")))
        };

        let home = match path(&["HF_HOME"])? {
            Some(home) => Some(home),
            None => match path(&["XDG_CACHE_HOME"])? {
                Some(caches) => Some(caches.join("huggingface")),
                None => path(&["HOME"])?.map(|home| home.join(".cache/huggingface")),
            },
        };
        let cache = path(&["HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE"])?.or_else(|| home.as_ref().map(|h| h.join("hub")));
        let cache = cache.ok_or_else(|| {
            Error::NotFound("neither HF_HOME nor HOME is set; one must say where the cache lies".into())
        })?;

        let token_file = path(&["HF_TOKEN_PATH"])?.or_else(|| home.map(|home| home.join("token")));
        let token = match (first(&["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"]), token_file) {
            (Some((name, secret)), _) => Some(Token { place: name.to_owned(), secret }),
            (None, Some(file)) => stored_token(&file)?,
            (None, None) => None,
        };
        if let Some(Token { place, .. }) = token.as_ref().filter(|t| !t.secret.bytes().all(|b| b.is_ascii_graphic())) {
            return Err(Error::NotFound(format!("{place} holds characters that are not allowed in a token")));
        }

        let endpoint = first(&["HF_ENDPOINT"]).map_or_else(|| DEFAULT_ENDPOINT.to_owned(), |(_, endpoint)| endpoint);
        let parsed = Url::parse(&endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let silence = match first(&["HF_HUB_DOWNLOAD_TIMEOUT"]) {
            None => SILENCE,
            Some((name, seconds)) => match seconds.parse() {
                Ok(seconds @ 1..) => Duration::from_secs(seconds),
                _ => return Err(Error::NotFound(format!("{name} = {seconds} is not a number of seconds"))),
            },
        };
        let proxies = proxies(&variable)?;
        Ok(Self {
            cache,
            endpoint: parsed.ok_or_else(|| {
                Error::NotFound(format!("HF_ENDPOINT = {endpoint} is not an address such as {DEFAULT_ENDPOINT}"))
            })?,
            token,
            offline: first(&["HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE"])
                .and_then(|(name, value)| is_true(&value).then_some(name)),
            silence,
            proxies,
        })
    }

    /// A URL below the endpoint.
    pub(crate) fn address<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> Url {
        let mut url = self.endpoint.clone();
        // Only URLs without a host have no segments, and those are refused above.
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(parts);
        }
        url
    }

    /// The web page of a repository.
    pub(crate) fn page(&self, repository: &Repository) -> Url {
        self.address(repository.path())
    }
}

/// The first of these variables that is set, with its name.
fn first(variable: &impl Fn(&str) -> Option<String>, names: &[&'static str]) -> Option<(&'static str, String)> {
    names.iter().find_map(|&name| {
        let value = variable(name)?.trim().to_owned();
        (!value.is_empty()).then_some((name, value))
    })
}

/// The proxies. The first one that applies to a URL is used.
pub(crate) fn proxies(variable: &impl Fn(&str) -> Option<String>) -> Result<Vec<Proxy>, Error> {
    let direct = first(variable, &["NO_PROXY", "no_proxy"]).and_then(|(_, hosts)| NoProxy::from_string(&hosts));
    let mut proxies = Vec::new();
    for (names, proxy) in PROXIES {
        let Some((name, address)) = first(variable, &names) else { continue };
        // The message does not show the address, which may contain a password.
        let proxy = proxy(address).map_err(|_| Error::NotFound(format!("{name} is not the address of a proxy")))?;
        proxies.push(proxy.no_proxy(direct.clone()));
    }
    Ok(proxies)
}

/// The token saved by `hf auth login`, if there is one.
fn stored_token(file: &Path) -> Result<Option<Token>, Error> {
    let place = format!("the token file {}", file.display());
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|s| !s.is_empty()).map(|secret| Token { place, secret })),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::NotFound(format!("{place}: {error}"))),
    }
}

fn is_true(value: &str) -> bool {
    ["1", "true", "yes", "on"].iter().any(|t| value.eq_ignore_ascii_case(t))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Environment, Error> {
        Environment::read(|name| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn the_cache_is_where_huggingface_hub_has_it() {
        let cache = |variables: &[(&str, &str)]| read(variables).unwrap().cache;
        let mut variables = vec![("HOME", "/home/a")];
        assert_eq!(cache(&variables), Path::new("/home/a/.cache/huggingface/hub"));
        for (name, value, expected) in [
            ("XDG_CACHE_HOME", "/caches", "/caches/huggingface/hub"),
            ("HF_HOME", "~/hf", "/home/a/hf/hub"),
            ("HUGGINGFACE_HUB_CACHE", "/old", "/old"),
            ("HF_HUB_CACHE", "/models", "/models"),
        ] {
            variables.push((name, value));
            assert_eq!(cache(&variables), Path::new(expected), "{name}");
        }
        assert_eq!(cache(&[("HF_HUB_CACHE", "/models")]), Path::new("/models"));
        assert!(read(&[]).err().unwrap().to_string().contains("neither HF_HOME nor HOME"));
    }

    #[test]
    fn the_token_is_a_variable_or_a_file() {
        let home = tempfile::tempdir().unwrap();
        let (stored, other) = (home.path().join("token"), home.path().join("other"));
        std::fs::write(&stored, "hf_stored\n").unwrap();
        std::fs::write(&other, "hf_other\n").unwrap();
        let mut variables = vec![("HF_HOME", home.path().to_str().unwrap())];
        for (name, value, expected) in [
            ("HF_HOME", variables[0].1, "hf_stored"),
            ("HF_TOKEN_PATH", other.to_str().unwrap(), "hf_other"),
            ("HF_TOKEN", " hf_given ", "hf_given"),
        ] {
            variables.push((name, value));
            assert_eq!(read(&variables).unwrap().token.unwrap().secret, expected, "{name}");
        }
        let place = |path: &Path| read(&[("HOME", "/a"), ("HF_TOKEN_PATH", path.to_str().unwrap())]);
        assert!(place(&home.path().join("none")).unwrap().token.is_none());
        let unreadable = place(home.path()).err().unwrap().to_string();
        assert!(unreadable.starts_with(&format!("the token file {}", home.path().display())), "{unreadable}");
    }

    #[test]
    fn either_library_s_word_for_offline_counts() {
        let offline = |variables: &[(&str, &str)]| read(&[&[("HOME", "/a")], variables].concat()).unwrap().offline;
        assert_eq!(offline(&[]), None);
        assert_eq!(offline(&[("TRANSFORMERS_OFFLINE", "1")]), Some("TRANSFORMERS_OFFLINE"));
        assert_eq!(offline(&[("TRANSFORMERS_OFFLINE", "1"), ("HF_HUB_OFFLINE", "0")]), None);
        assert_eq!(offline(&[("HF_HUB_OFFLINE", "Yes")]), Some("HF_HUB_OFFLINE"));
    }

    #[test]
    fn what_cannot_be_meant_is_refused_by_name() {
        for (name, value) in [
            ("HF_ENDPOINT", "huggingface.co"),
            ("HF_ENDPOINT", "ftp://hub"),
            ("HF_HUB_DOWNLOAD_TIMEOUT", "soon"),
            ("HF_TOKEN", "hf_a\nb"),
            ("https_proxy", "http://"),
        ] {
            let message = read(&[("HOME", "/a"), (name, value)]).err().unwrap().to_string();
            assert!(message.starts_with(name), "{message}");
        }
    }
}
