//! `ballast certs`: creates a certificate authority for development, certificates and tokens.

use crate::args::CertsArgs;
use crate::screen;
use ballast_common::{ErrorCode, Failure, counted, exit};
use ballast_proto::security::SecurityFile;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use time::{Duration, OffsetDateTime};

/// Names of the local machine, which local workers and users use.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Number of random bytes in a token.
const TOKEN_BYTES: usize = 32;
/// Tolerance for differences between clocks.
const SKEW: Duration = Duration::HOUR;

pub(super) fn run(args: &CertsArgs) -> anyhow::Result<u8> {
    let directory = std::path::absolute(&args.out)?;
    let files = Files::make(&args.host, args.days)?;
    files.write(&directory)?;
    screen::print(&instructions(&directory, &args.host, args.days))?;
    Ok(exit::DONE)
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

/// Ports in the printed commands: of the coordinator and of a worker's ring.
const PORTS: [u16; 2] = [7070, 7071];

/// The instructions. Commands for other machines expect the copied files in their working directory.
fn instructions(directory: &Path, hosts: &[String], days: u32) -> String {
    let here = |name: &str| directory.join(name).display().to_string();
    let [port, ring] = PORTS;
    let host = hosts.first().map_or("localhost", String::as_str);
    // The address of the coordinator if it was given, otherwise all addresses.
    let bind = bracketed(hosts.iter().find(|host| host.parse::<IpAddr>().is_ok()).map_or("0.0.0.0", String::as_str));
    // On this machine, its own name may resolve to another address.
    let near = if bind == "0.0.0.0" { "localhost" } else { &bind };
    let client = |host: &str, file: &dyn Fn(&str) -> String, token: &str| {
        format!(
            "--coordinator https://{host}:{port} --ca {} --certificate {} --private-key {} --token-file {}",
            file("ca.pem"),
            file("worker.pem"),
            file("worker.key"),
            file(token)
        )
    };
    let there = |name: &str| name.to_owned();
    format!(
        "Valid for {}. In the run file:\n\n\
         [cluster]\nbind = \"{bind}:{port}\"\n\n\
         [security]\n\
         certificate = {:?}\nprivate_key = {:?}\nclient_ca = {:?}\ntoken_file = {:?}\n\n\
         On every worker's machine, in the directory to which ca.pem, worker.pem, worker.key and worker.token were copied (the ring \
         between workers is not encrypted, and --insecure says that their network is trusted):\n\n\
         ballast worker {} --ring-bind 0.0.0.0:{ring} --ring-advertise \"$(hostname -I | cut -d' ' -f1):{ring}\" --insecure\n\n\
         To look at the run, and to stop it, on this machine:\n\n\
         ballast status {}\n\
         ballast stop {}\n",
        counted(days, "day"),
        here("server.pem"),
        here("server.key"),
        here("ca.pem"),
        here("tokens"),
        client(&bracketed(host), &there, "worker.token"),
        client(near, &here, "observer.token"),
        client(near, &here, "operator.token"),
    )
}

/// A host as written before a port.
fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}
