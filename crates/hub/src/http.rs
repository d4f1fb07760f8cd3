//! HTTP clients for other servers than the hub, with the same proxies and certificates.

use crate::Error;
use crate::environment::proxies;
use crate::{certificates, fault};
use reqwest::header::HeaderMap;
use reqwest::{ClientBuilder, Url};
use std::error::Error as _;
use std::time::{Duration, SystemTime};

/// Builds an HTTP client for the server at `url`: with the proxies of the environment, and the certificates of the system or of
/// `SSL_CERT_FILE` and `SSL_CERT_DIR`. A server on this machine is reached without a proxy.
///
/// # Errors
/// When a proxy is not valid, or there are no certificates.
pub fn client(url: &Url) -> Result<ClientBuilder, Error> {
    let proxies = if is_loopback(url) { Vec::new() } else { proxies(&|name: &str| std::env::var(name).ok())? };
    // Only the proxies from our own settings.
    let direct = reqwest::Client::builder().no_proxy().tls_backend_preconfigured(certificates::tls()?);
    let client = proxies.into_iter().fold(direct, ClientBuilder::proxy);
    Ok(client.user_agent(concat!("ballast/", env!("CARGO_PKG_VERSION"))))
}

/// Whether the server is on this machine.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    address.map_or_else(|_| host.eq_ignore_ascii_case("localhost"), |address| address.is_loopback())
}

/// The pause before the next request that a response asks for.
#[must_use]
pub fn requested_pause(headers: &HeaderMap) -> Option<Duration> {
    fault::wanted_pause(headers, SystemTime::now())
}

/// Why a request failed, without its URL, which may contain secrets.
#[must_use]
pub fn reason(error: &reqwest::Error) -> String {
    // Without a cause, the error itself would show the URL.
    error.source().map_or_else(|| "the request failed".to_owned(), fault::root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_on_this_machine_are_known_by_their_names() {
        let local = |url: &str| is_loopback(&Url::parse(url).unwrap());
        for url in ["http://localhost:8000/v1", "http://127.0.0.1", "http://127.8.0.1/", "http://[::1]:80/"] {
            assert!(local(url), "{url}");
        }
        for url in ["http://localhost.example.com", "http://10.0.0.1", "https://127.0.0.1.example.com", "http://[::2]"]
        {
            assert!(!local(url), "{url}");
        }
    }
}
