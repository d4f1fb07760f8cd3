//! The client side of a connection: URL, trusted authorities, certificate and token.

use super::encrypted::Encrypted;
use super::{Authorities, Identity, SecurityFile, Token, tls_refusal};
use ballast_common::{ErrorCode, Failure};
use rustls::pki_types::ServerName;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::Scheme;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Request, Status};
use tower::service_fn;

/// Time limit of one connection attempt, TLS handshake included.
const CONNECT: Duration = Duration::from_secs(5);
/// Default port of `https://` URLs.
const HTTPS: u16 = 443;
/// Interval of keepalive pings, and how long their answer may take.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The client's security options, as on the command line.
#[derive(Clone, Debug, Default)]
pub struct ClientSecurity {
    /// Authorities (PEM) that must have signed the coordinator's certificate.
    pub ca: Option<PathBuf>,
    /// This client's certificate (PEM), for coordinators that require one.
    pub certificate: Option<PathBuf>,
    /// Private key of the certificate.
    pub private_key: Option<PathBuf>,
    /// Name in the coordinator's certificate, when it differs from the URL's host.
    pub server_name: Option<String>,
    /// The client's token, when it is not in a file.
    pub token: Option<Token>,
    /// File that holds the token.
    pub token_file: Option<PathBuf>,
    /// Send the token to other machines without TLS.
    pub insecure: bool,
}

/// A connection to a coordinator that sends the token with every call.
pub type Channel = InterceptedService<tonic::transport::Channel, Bearer>;

/// Adds the token, if there is one, to every call.
#[derive(Clone, Debug, Default)]
pub struct Bearer(Option<MetadataValue<Ascii>>);

impl Bearer {
    /// Sends this token.
    #[must_use]
    pub fn new(token: Option<&Token>) -> Self {
        Self(token.and_then(Token::bearer))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(bearer) = &self.0 {
            request.metadata_mut().insert("authorization", bearer.clone());
        }
        Ok(request)
    }
}

impl ClientSecurity {
    /// The current token: a file is read each time.
    fn token(&self) -> Result<Option<Token>, Failure> {
        match &self.token_file {
            Some(path) => Token::load(SecurityFile::new("--token-file", path)).map(Some),
            None => Ok(self.token.clone()),
        }
    }
}

/// Opens connections to one coordinator.
#[derive(Clone, Debug)]
pub struct Connector {
    url: String,
    /// Names the files, which are read again for every connection because they may have been renewed.
    security: ClientSecurity,
    endpoint: Endpoint,
    way: Way,
    bearer: Bearer,
}

/// The transport of a connection.
#[derive(Clone, Debug)]
enum Way {
    /// TCP without encryption.
    Tcp,
    /// TCP with TLS.
    Tls(Encrypted),
    /// A simulated network.
    #[cfg(feature = "simulation")]
    Simulated(super::simulated::Dial),
}

impl Connector {
    /// Checks the URL and all files before connecting.
    ///
    /// # Errors
    /// `RunFileBadValue` for an invalid URL, or options that contradict it; `SecurityFile` for files that cannot be
    /// used.
    pub fn new(url: &str, security: &ClientSecurity) -> Result<Self, Failure> {
        let bad = |why: &dyn std::fmt::Display| {
            let message = format!("--coordinator {url}: {why}; give it as http://host:port or https://host:port");
            Failure::new(ErrorCode::RunFileBadValue, message)
        };
        let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|e| bad(&e))?;
        let token = security.token()?;
        let way = match endpoint.uri().scheme_str() {
            Some("http") => in_the_clear(url, &endpoint, security, token.is_some()).map(|()| Way::Tcp)?,
            Some("https") => Way::Tls(encrypted(url, endpoint.uri(), security)?),
            Some(other) => return Err(bad(&format_args!("scheme {other} is not supported"))),
            None => return Err(bad(&"the scheme is missing")),
        };
        let tls = matches!(way, Way::Tls(_));
        let endpoint = if tls { within_tls(&endpoint).map_err(|e| bad(&e))? } else { endpoint };
        let endpoint = endpoint
            .connect_timeout(CONNECT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .keep_alive_while_idle(true);
        let bearer = Bearer::new(token.as_ref());
        Ok(Self { url: url.to_owned(), security: security.clone(), endpoint, way, bearer })
    }

    /// The same connector over a simulated network.
    #[cfg(feature = "simulation")]
    #[must_use]
    pub fn over(self, dial: super::simulated::Dial) -> Self {
        Self { way: Way::Simulated(dial), ..self }
    }

    /// The coordinator's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Makes one attempt to connect.
    ///
    /// # Errors
    /// `TlsRefused`, which a retry does not help; `CoordinatorUnreachable` otherwise. The message is written to follow
    /// `coordinator URL`.
    pub async fn connect(&self) -> Result<Channel, Failure> {
        // If the files cannot be used, they may be in the middle of being replaced: the ones read before may still
        // work.
        let (now, unusable) = match Self::new(&self.url, &self.security) {
            Ok(now) => (now, String::new()),
            Err(why) => (self.clone(), format!("; its current security files cannot be used: {why}")),
        };
        let Self { endpoint, way, bearer, .. } = now;
        let connected = match self.way_of(way) {
            Way::Tcp => endpoint.connect().await,
            Way::Tls(encrypted) => {
                endpoint.connect_with_connector(service_fn(move |_: Uri| encrypted.clone().open())).await
            }
            #[cfg(feature = "simulation")]
            Way::Simulated(dial) => endpoint.connect_with_connector(service_fn(move |_: Uri| dial.open())).await,
        };
        let channel = connected.map_err(|e| match tls_refusal(&e) {
            Some(why) => {
                let message = format!("cannot be trusted, or does not trust us: {why}{unusable}");
                Failure::new(ErrorCode::TlsRefused, message)
            }
            None => Failure::new(ErrorCode::CoordinatorUnreachable, causes(&e)),
        })?;
        Ok(InterceptedService::new(channel, bearer))
    }

    /// The transport to use. In a simulation the files do not decide it.
    fn way_of(&self, files: Way) -> Way {
        match &self.way {
            #[cfg(feature = "simulation")]
            Way::Simulated(dial) => Way::Simulated(dial.clone()),
            _ => files,
        }
    }

    /// Why the first call of `caller` (such as `this worker`) failed, written to follow `coordinator URL`: the
    /// coordinator's refusal, or what another server at this address answered.
    #[must_use]
    pub fn refusal(caller: &str, status: Status) -> Failure {
        if Failure::sent_code(&status).is_some() {
            let failure = Failure::from(status);
            return Failure::new(failure.code, format!("refused {caller}: {failure}"));
        }
        let failure = Failure::from(status);
        match failure.code {
            ErrorCode::CoordinatorUnreachable => failure,
            code => Failure::new(
                code,
                format!("does not speak Ballast's protocol: is this its address, and is it not https://? ({failure})"),
            ),
        }
    }
}

/// Checks the options of a connection without TLS: certificates have no use there, and the token must not leave the
/// machine.
fn in_the_clear(url: &str, endpoint: &Endpoint, security: &ClientSecurity, has_token: bool) -> Result<(), Failure> {
    let unused = [
        ("--ca", security.ca.is_some()),
        ("--certificate", security.certificate.is_some()),
        ("--private-key", security.private_key.is_some()),
        ("--server-name", security.server_name.is_some()),
    ];
    if let Some((option, _)) = unused.into_iter().find(|(_, given)| *given) {
        let message = format!("{option} means nothing for --coordinator {url}, which has no TLS: write https://");
        return Err(Failure::new(ErrorCode::RunFileBadValue, message));
    }
    let host = endpoint.uri().host().unwrap_or_default().trim_matches(['[', ']']);
    let loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if has_token && !loopback && !security.insecure {
        let message = format!(
            "--coordinator {url}: the token would travel in the clear: write https:// and give --ca, or accept it with \
             --insecure on a network you trust"
        );
        return Err(Failure::new(ErrorCode::InsecureBind, message));
    }
    Ok(())
}

/// The TLS transport to the URL's host, from files and options.
fn encrypted(url: &str, uri: &Uri, security: &ClientSecurity) -> Result<Encrypted, Failure> {
    let bad = |why: String| Failure::new(ErrorCode::RunFileBadValue, why);
    let Some(ca) = &security.ca else {
        return Err(bad(format!(
            "--coordinator {url}: https:// needs --ca, the authority that signed its certificate"
        )));
    };
    let authorities = Authorities::load(SecurityFile::new("--ca", ca))?;
    let identity = match (&security.certificate, &security.private_key) {
        (None, None) => None,
        (Some(certificate), Some(key)) => {
            let certificate = SecurityFile::new("--certificate", certificate);
            Some(Identity::load(certificate, SecurityFile::new("--private-key", key))?)
        }
        (Some(_), None) => return Err(bad("--certificate needs --private-key beside it".into())),
        (None, Some(_)) => return Err(bad("--private-key needs --certificate beside it".into())),
    };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = security.server_name.as_deref().unwrap_or(host);
    let name = ServerName::try_from(name.to_owned())
        .map_err(|e| bad(format!("--coordinator {url}: {name:?} cannot be the name in a certificate: {e}")))?;
    let place = (host, uri.port_u16().unwrap_or(HTTPS));
    Encrypted::new(place, name, &authorities, identity.as_ref())
        .map_err(|e| Failure::new(ErrorCode::Internal, format!("TLS cannot be set up: {e}")))
}

/// The endpoint for tonic, which does not know about the TLS layer below it.
fn within_tls(endpoint: &Endpoint) -> Result<Endpoint, Box<dyn std::error::Error>> {
    let mut parts = endpoint.uri().clone().into_parts();
    parts.scheme = Some(Scheme::HTTP);
    let inner = Endpoint::from(Uri::from_parts(parts)?);
    Ok(inner.origin(endpoint.uri().clone()))
}

/// The error's text with those of all its causes. The transport's own text names only the first.
fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    fn refused(url: &str, security: &ClientSecurity) -> Failure {
        Connector::new(url, security).unwrap_err()
    }

    #[test]
    fn urls_are_checked_before_anything_is_tried() {
        for (url, why) in [
            ("not a url", "invalid"),
            ("127.0.0.1:7070", "https://host:port"),
            ("ftp://host:1", "scheme ftp is not supported"),
            ("/path", "the scheme is missing"),
            ("https://host:1", "https:// needs --ca"),
        ] {
            let failure = refused(url, &ClientSecurity::default());
            assert_eq!(failure.code, ErrorCode::RunFileBadValue);
            assert!(failure.message.contains(why), "{failure}");
        }
        assert!(Connector::new("http://127.0.0.1:7070", &ClientSecurity::default()).is_ok());
    }

    #[test]
    fn a_token_leaves_the_machine_only_encrypted() {
        let token = Token::parse(&"t".repeat(Token::SHORTEST)).ok();
        let security = ClientSecurity { token, ..ClientSecurity::default() };
        for url in ["http://127.0.0.1:1", "http://[::1]:1", "http://localhost:1"] {
            assert!(Connector::new(url, &security).is_ok(), "{url}");
        }
        for url in ["http://10.0.0.1:1", "http://coordinator:1", "http://localhost.example.org:1"] {
            assert_eq!(refused(url, &security).code, ErrorCode::InsecureBind, "{url}");
            let insecure = ClientSecurity { insecure: true, ..security.clone() };
            assert!(Connector::new(url, &insecure).is_ok(), "{url}");
        }
    }

    #[test]
    fn options_that_mean_nothing_are_refused() {
        let plain = ClientSecurity { ca: Some("ca.pem".into()), ..ClientSecurity::default() };
        let failure = refused("http://127.0.0.1:1", &plain);
        assert!(failure.message.starts_with("--ca means nothing"), "{failure}");
    }
}
