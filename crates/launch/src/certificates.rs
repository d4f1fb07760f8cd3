//! Creates a certificate authority for development, certificates and tokens.

use ballast_common::{ErrorCode, Failure};
use ballast_proto::security::SecurityFile;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use time::{Duration, OffsetDateTime};

/// Names of the local machine, which local workers and users use.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Number of random bytes in a token.
const TOKEN_BYTES: usize = 32;
/// Tolerance for differences between clocks.
const SKEW: Duration = Duration::HOUR;

/// Writes certificates for a coordinator on `hosts` and for its workers, valid for `days`, and a token for each role.
///
/// # Errors
/// `SecurityFile` when a file exists already, or cannot be written.
pub fn create(directory: &Path, hosts: &[String], days: u32) -> Result<(), Failure> {
    Files::make(hosts, days)?.write(directory)
}

/// Name, content, and whether the file is secret.
struct Files(Vec<(&'static str, String, bool)>);

impl Files {
    /// Creates all files.
    fn make(hosts: &[String], days: u32) -> Result<Self, Failure> {
        let failed = |e: rcgen::Error| Failure::new(ErrorCode::Internal, format!("certificates cannot be made: {e}"));
        let authority = authority(days).map_err(failed)?;
        let names = LOCAL.iter().map(|name| (*name).to_owned()).chain(hosts.iter().cloned());
        let (server, server_key) = leaf(&authority, "ballast coordinator", names.collect(), days).map_err(failed)?;
        let (worker, worker_key) = leaf(&authority, "ballast worker", Vec::new(), days).map_err(failed)?;
        let [first, second, third] = [token()?, token()?, token()?];
        let table = format!(
            "# Tokens of the coordinator (security.token_file), one `ROLE TOKEN` a line. Keep it from others.\n\
             worker   {first}\noperator {second}\nobserver {third}\n"
        );
        let ca = authority.pem();
        Ok(Self(vec![
            // Includes the issuer's certificate, so that local workers can verify it.
            ("server.pem", server + &ca, false),
            ("server.key", server_key, true),
            ("ca.pem", ca, false),
            ("worker.pem", worker, false),
            ("worker.key", worker_key, true),
            ("tokens", table, true),
            ("worker.token", first + "\n", true),
            ("operator.token", second + "\n", true),
            ("observer.token", third + "\n", true),
        ]))
    }

    /// Writes all files, or none if one of them exists.
    fn write(&self, directory: &Path) -> Result<(), Failure> {
        let refuse = |path: &Path, why: &dyn std::fmt::Display| SecurityFile::new("--out", path).refuse(why);
        if let Some(there) =
            self.0.iter().map(|(name, ..)| directory.join(name)).find(|path| path.symlink_metadata().is_ok())
        {
            return Err(refuse(&there, &"it is there already, and nothing is overwritten: name another directory"));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|e| refuse(directory, &e))?;
        for (name, content, secret) in &self.0 {
            let path = directory.join(name);
            let mode = if *secret { 0o600 } else { 0o644 };
            let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path);
            file.and_then(|mut file| file.write_all(content.as_bytes())).map_err(|e| refuse(&path, &e))?;
        }
        Ok(())
    }
}

/// The private key of the authority is not saved, so it cannot sign anything else.
fn authority(days: u32) -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut params = params("ballast development authority", Vec::new(), days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate()?)
}

/// Creates a certificate with its key. All of them can be used as client certificates, because `ballast train` uses a
/// single one for both sides.
fn leaf(
    authority: &CertifiedIssuer<'static, KeyPair>,
    name: &str,
    hosts: Vec<String>,
    days: u32,
) -> Result<(String, String), rcgen::Error> {
    let mut params = params(name, hosts, days)?;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !params.subject_alt_names.is_empty() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, authority)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn params(name: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - SKEW, now + Duration::days(days.into()));
    Ok(params)
}

fn token() -> Result<String, Failure> {
    let mut bytes = [0; TOKEN_BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|e| Failure::new(ErrorCode::Internal, format!("the system gives no random numbers: {e}")))?;
    Ok(hex::encode(bytes))
}
