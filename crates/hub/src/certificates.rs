//! TLS certificates that are trusted for the hub.

use crate::Error;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

/// TLS with the system's certificate authorities, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`, which company proxies
/// need. If there are none, as in a minimal container, Mozilla's authorities are used.
pub(crate) fn tls() -> Result<ClientConfig, Error> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        let named = ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().find(|name| std::env::var_os(name).is_some());
        if let Some(name) = named {
            let reason = found.errors.first().map_or_else(|| "it holds none".to_owned(), ToString::to_string);
            return Err(Error::NotFound(format!("{name} gives no certificate to trust: {reason}")));
        }
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let versions = versions.map_err(|e| Error::NotFound(format!("TLS cannot be set up: {e}")))?;
    Ok(versions.with_root_certificates(roots).with_no_client_auth())
}
