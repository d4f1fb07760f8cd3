//! Access for the workers that `ballast train` starts on the same machine.

use super::{client_ca, identity, tls::client_verifier, token_file, tokens::worker_token};
use ballast_common::Failure;
use ballast_proto::security::{Authorities, Identity, SecurityFile, Token, tls_refusal};
use ballast_runfile as runfile;
use rustls::pki_types::{ServerName, UnixTime};
use std::{net::IpAddr, path::PathBuf};

/// How a local worker connects, derived from the coordinator's own files.
#[derive(Clone, Debug, Default)]
pub struct LocalAccess {
    /// Settings for TLS, if it is enabled.
    pub tls: Option<LocalTls>,
    /// A worker token, if tokens are required.
    pub token: Option<Token>,
}

/// The TLS settings of a local worker.
#[derive(Clone, Debug)]
pub struct LocalTls {
    /// Trusted authorities: the issuers in the coordinator's certificate file.
    pub ca: PathBuf,
    /// Name in the certificate, if it is not the address.
    pub server_name: Option<&'static str>,
    /// The coordinator's own certificate and key, if clients need a certificate.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl LocalAccess {
    /// Derives the access to a coordinator with these settings at `ip`.
    ///
    /// # Errors
    /// `SecurityFile` when the files are valid for a coordinator but not sufficient for local workers.
    pub fn of(settings: &runfile::Security, ip: IpAddr) -> Result<Self, Failure> {
        let token = settings.token_file.as_deref().map(|path| worker_token(token_file(path))).transpose()?;
        let (Some(identity), Some(certificate), Some(key)) =
            (identity(settings)?, &settings.certificate, &settings.private_key)
        else {
            return Ok(Self { tls: None, token });
        };
        let file = SecurityFile::new("security.certificate", certificate);
        let server_name = server_name(&identity, file, ip)?;
        let own = match settings.client_ca.as_deref() {
            None => None,
            Some(path) => {
                accepted_by(&Authorities::load(client_ca(path))?, &identity, file)?;
                Some((certificate.clone(), key.clone()))
            }
        };
        Ok(Self { tls: Some(LocalTls { ca: certificate.clone(), server_name, identity: own }), token })
    }
}

/// The name under which a worker accepts the certificate: `None` for the address itself, or `localhost`.
fn server_name(identity: &Identity, file: SecurityFile<'_>, ip: IpAddr) -> Result<Option<&'static str>, Failure> {
    const LOCALHOST: &str = "localhost";
    let roots = Authorities::load(file)?.roots();
    let Err(refusal) = identity.serves(roots.clone(), &ServerName::from(ip)) else { return Ok(None) };
    let local = ServerName::try_from(LOCALHOST).ok();
    if local.is_some_and(|name| identity.serves(roots, &name).is_ok()) {
        return Ok(Some(LOCALHOST));
    }
    let why = tls_refusal(&refusal).unwrap_or_default();
    Err(file.refuse(format!(
        "the workers of `ballast train` could not check it: {why}; the file must also hold what signed the certificate, and \
         the certificate must be for {ip} or {LOCALHOST}, as `ballast certs` makes it"
    )))
}

/// Checks that clients may use the coordinator's own certificate, as local workers do.
fn accepted_by(authorities: &Authorities, identity: &Identity, file: SecurityFile<'_>) -> Result<(), Failure> {
    let key = identity.certified_key();
    let Some((leaf, issuers)) = key.cert.split_first() else { return Ok(()) };
    client_verifier(authorities)?.verify_client_cert(leaf, issuers, UnixTime::now()).map(drop).map_err(|e| {
        file.refuse(format!(
            "the workers of `ballast train` present the coordinator's own certificate, and security.client_ca does not \
             accept it ({e}): start them with `ballast worker` and certificates of their own"
        ))
    })
}
