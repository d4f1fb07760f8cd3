//! `ballast data`

use crate::args::{DataCommand, LogFormat};
use crate::bars;
use crate::public_sets::{GITHUB, Licence, PublicFile, PublicSet, SETS};
use crate::screen::{self, Screen};
use ballast_common::{ErrorCode, Failure, exit};
use ballast_hub::{Error, Hub};
use ballast_safety::prompts::Expect;
use ballast_storage::checkpoint::{LocalStore, Store, sha256_hex};
use comfy_table::{Table, presets};
use std::fmt::Write;
use std::path::Path;

/// Replaces [`GITHUB`], as `HF_ENDPOINT` replaces the address of the hub.
const GITHUB_ENDPOINT: &str = "GITHUB_RAW_ENDPOINT";
/// Size limit of a file. The largest set has a tenth of it.
const LIMIT: u64 = 64 << 20;
const CC_BY: &str = "https://creativecommons.org/licenses/by/4.0/";

pub(super) fn run(command: &DataCommand, screen: &Screen) -> anyhow::Result<u8> {
    match command {
        DataCommand::List => screen::print(&list())?,
        DataCommand::Get(args) => {
            let mut sets = SETS.iter().filter(|set| args.names.iter().any(|name| name == set.name));
            sets.try_for_each(|set| get(set, screen))?;
        }
    }
    Ok(exit::DONE)
}

fn list() -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(["name", "prompts", "licence", "credit"]);
    for PublicSet { name, title, credit, prompts, licence, .. } in SETS {
        table.add_row([*name, *prompts, licence.name(), &format!("{title}: {credit}")]);
    }
    table.to_string().lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Downloads a set into the current directory: all its files and its licence, or nothing.
fn get(set: &PublicSet, screen: &Screen) -> anyhow::Result<()> {
    let missing: Vec<&PublicFile> = set.files.iter().filter(|file| !Path::new(file.name).exists()).collect();
    if missing.is_empty() {
        let names: Vec<&str> = set.files.iter().map(|file| file.name).collect();
        screen.line(&format!("{}: already there; to download it again, delete it first", names.join(", ")));
        return Ok(());
    }
    let spinner = bars::spinner(screen, format!("downloading {}", set.title));
    let downloaded = download(set, &missing);
    spinner.finish_and_clear();
    let (files, licence) = downloaded.map_err(|reason| by_hand(set, &missing, &reason))?;
    let notice = format!("{}.LICENSE.txt", set.name);
    let store = LocalStore::open(Path::new(".")).map_err(Failure::from)?;
    // The licence comes first, so that no copy is ever without it.
    store.put(&notice, credit(set, &files, &licence).as_bytes()).map_err(Failure::from)?;
    for (file, bytes) in &files {
        store.put(file.name, bytes).map_err(Failure::from)?;
    }
    match screen.format() {
        LogFormat::Json => {
            let names: Vec<&str> = files.iter().map(|(file, _)| file.name).collect();
            screen
                .json(&serde_json::json!({"event": "downloaded", "set": set.name, "files": names, "licence": notice}));
        }
        LogFormat::Text => screen::print(&told(set, &notice))?,
    }
    Ok(())
}

type Downloaded<'a> = (Vec<(&'a PublicFile, Vec<u8>)>, String);

/// Files and licence, or why they cannot be had.
fn download<'a>(set: &PublicSet, files: &[&'a PublicFile]) -> Result<Downloaded<'a>, String> {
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
fn by_hand(set: &PublicSet, files: &[&PublicFile], reason: &str) -> anyhow::Error {
    let files: Vec<String> = files.iter().map(|file| format!("{} to {}", file.address, file.name)).collect();
    let message = format!("{}: {reason}; download {}", set.name, files.join(" and "));
    Failure::new(ErrorCode::ModelDownload, message).into()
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

fn told(set: &PublicSet, notice: &str) -> String {
    let options = set.files.iter().map(|file| match file.expect {
        Expect::Refuse => format!(" --prompts {}", file.name),
        Expect::Answer => format!(" --benign {}", file.name),
    });
    let PublicSet { title, credit, .. } = set;
    format!(
        "{title}: {credit}\nlicence     {}, in {notice}\nnext        ballast evaluate RUN{} --out DIR\n",
        set.licence.name(),
        options.collect::<String>()
    )
}
