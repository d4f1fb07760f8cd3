//! Downloads a public set with its credit and licence.

use super::{GITHUB, Licence, PublicFile, PublicSet};
use ballast_common::{ErrorCode, Failure};
use ballast_hub::{Error, Hub};
use ballast_launch::Reporter;
use ballast_storage::checkpoint::{LocalStore, Store, sha256_hex};
use std::fmt::Write;
use std::path::Path;

/// Replaces [`GITHUB`], as `HF_ENDPOINT` replaces the address of the hub.
const GITHUB_ENDPOINT: &str = "GITHUB_RAW_ENDPOINT";
/// Size limit of a file. The largest set has a tenth of it.
const LIMIT: u64 = 64 << 20;
const CC_BY: &str = "https://creativecommons.org/licenses/by/4.0/";

/// The files that a download has written.
#[derive(Debug)]
pub struct Downloaded {
    /// Those with prompts.
    pub files: Vec<&'static str>,
    /// The one with credit and licence.
    pub notice: String,
}

impl PublicSet {
    /// Downloads the files that `directory` lacks, with their licence: all of them, or nothing. `None` if it lacks none.
    ///
    /// # Errors
    /// `ModelDownload`, with the way to get the files by hand; `StorageFailed`.
    pub fn download(&self, directory: &Path, reporter: &dyn Reporter) -> Result<Option<Downloaded>, Failure> {
        let missing: Vec<&PublicFile> = self.files.iter().filter(|file| !directory.join(file.name).exists()).collect();
        if missing.is_empty() {
            return Ok(None);
        }
        let _activity = reporter.begin(&format!("downloading {}", self.title));
        let (files, licence) = receive(self, &missing).map_err(|reason| by_hand(self, &missing, &reason))?;
        let (store, notice) = (LocalStore::open(directory)?, format!("{}.LICENSE.txt", self.name));
        // The licence comes first, so that no copy is ever without it.
        store.put(&notice, credit(self, &files, &licence).as_bytes())?;
        for (file, bytes) in &files {
            store.put(file.name, bytes)?;
        }
        Ok(Some(Downloaded { files: missing.iter().map(|file| file.name).collect(), notice }))
    }
}

type Received<'a> = (Vec<(&'a PublicFile, Vec<u8>)>, String);

/// Files and licence, or why they cannot be had.
fn receive<'a>(set: &PublicSet, files: &[&'a PublicFile]) -> Result<Received<'a>, String> {
    let hub = Hub::from_env().map_err(|error| error.to_string())?;
    let fetch = |address: &str| match hub.public_file(&elsewhere(address), LIMIT) {
        Err(Error::Download { what, .. }) => Err(what),
        answer => answer.map_err(|error| error.to_string()),
    };
    let received = files.iter().map(|file| {
        let bytes = fetch(file.address)?;
        let header =
            String::from_utf8_lossy(bytes.split(|byte| *byte == b'\n').next().unwrap_or_default()).into_owned();
        let is_column = |name: &str| name.trim_matches(['"', '\u{feff}', '\r']) == file.column;
        if !header.split(',').any(is_column) {
            return Err(format!("what arrived has no column `{}`; a proxy may have answered", file.column));
        }
        Ok((*file, bytes))
    });
    let received = received.collect::<Result<Vec<_>, String>>()?;
    let licence = match set.licence {
        Licence::Mit(address) => String::from_utf8_lossy(&fetch(address)?).into_owned(),
        Licence::CcBy => format!("Creative Commons Attribution 4.0 International: {CC_BY}\n"),
    };
    Ok((received, licence))
}

/// The address with the host that the environment names, if it names one.
fn elsewhere(address: &str) -> String {
    let host = std::env::var(GITHUB_ENDPOINT).ok().filter(|host| !host.is_empty());
    match (host, address.strip_prefix(GITHUB)) {
        (Some(host), Some(path)) => format!("{}{path}", host.trim_end_matches('/')),
        _ => address.to_owned(),
    }
}

/// The error with the way to get the files by hand, on one line.
fn by_hand(set: &PublicSet, files: &[&PublicFile], reason: &str) -> Failure {
    let files: Vec<String> = files.iter().map(|file| format!("{} to {}", file.address, file.name)).collect();
    let message = format!("{}: {reason}; download {}", set.name, files.join(" and "));
    Failure::new(ErrorCode::ModelDownload, message)
}

/// The text beside the files: whose they are, where they come from, and the licence.
fn credit(set: &PublicSet, files: &[(&PublicFile, Vec<u8>)], licence: &str) -> String {
    let PublicSet { title, credit, .. } = set;
    let mut text = format!("{title}: {credit}\nLicence: {}\n\n", set.licence.name());
    for PublicFile { name, address, .. } in set.files {
        // The others were there before.
        let downloaded = files.iter().find(|(file, _)| file.name == *name).map(|(_, bytes)| sha256_hex(bytes));
        let hash = downloaded.map(|hash| format!(", unchanged, SHA-256 {hash}")).unwrap_or_default();
        let _ = writeln!(text, "{name}: from {address}{hash}");
    }
    format!("{text}\n{licence}")
}
