//! Determines the name of the build: version and source revision, with a hash of the sources if they differ from the
//! revision.
//!
//! Only this crate depends on it, so that a commit does not recompile the others.

use std::error::Error;
use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};
use twox_hash::XxHash64;

/// The revision, for builds without git, such as from an archive or in an image.
const REVISION: &str = "BALLAST_REVISION";
/// Maximum length of a revision's name.
const LONGEST: usize = 64;
/// Number of characters shown of a hash.
const SHORT: usize = 12;
/// The folder with the crates that are not at the top of the workspace. Those of `testing` are no part of the binary.
const CRATES: &str = "crates";
/// The parts of a crate that are compiled into the binary.
const PARTS: [&str; 5] = ["Cargo.toml", "build.rs", "src", "proto", "cuda"];

fn main() {
    println!("cargo::rerun-if-env-changed={REVISION}");
    if let Err(problem) = tell() {
        println!("cargo::error={problem}");
    }
}

fn tell() -> Result<(), Box<dyn Error>> {
    let sources = Sources::find(&Path::new(&env::var("CARGO_MANIFEST_DIR")?).join(".."))?;
    sources.watched().iter().for_each(|path| println!("cargo::rerun-if-changed={}", path.display()));
    let named = env::var_os(REVISION).map(|name| name.to_string_lossy().into_owned()).filter(|name| !name.is_empty());
    let revision = sources.revision(named.as_deref())?;
    println!("cargo::rustc-env=BALLAST_BUILD={} ({revision})", env::var("CARGO_PKG_VERSION")?);
    Ok(())
}

/// All sources of the binary, except for external crates, which the lock file identifies.
pub(crate) struct Sources {
    workspace: PathBuf,
    /// Source files and folders.
    parts: Vec<PathBuf>,
    /// All files in them, sorted.
    files: Vec<PathBuf>,
}

impl Sources {
    /// Finds the sources of a workspace.
    pub(crate) fn find(workspace: &Path) -> io::Result<Self> {
        let mut parts = vec![workspace.join("Cargo.lock"), workspace.join("Cargo.toml")];
        for entry in fs::read_dir(workspace)?.chain(fs::read_dir(workspace.join(CRATES))?) {
            let folder = entry?.path();
            if folder.join("Cargo.toml").is_file() {
                parts.extend(PARTS.map(|part| folder.join(part)));
            }
        }
        parts.retain(|part| part.exists());
        let mut files = Vec::new();
        parts.iter().try_for_each(|part| collect(part, &mut files))?;
        files.sort();
        Ok(Self { workspace: workspace.to_owned(), parts, files })
    }

    /// The name of the revision, given or from git. A hash of the sources is added if git does not know a revision or
    /// has uncommitted changes.
    pub(crate) fn revision(&self, named: Option<&str>) -> Result<String, Box<dyn Error>> {
        let fits = |name: &str| {
            name.len() <= LONGEST && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._+/-".contains(&b))
        };
        if let Some(name) = named.filter(|name| !fits(name)) {
            return Err(
                format!("{REVISION} is {name:?}: at most {LONGEST} letters, digits and . _ + / - are allowed").into()
            );
        }
        // An archive may have been unpacked inside another repository.
        let known = self.git(&["ls-files", "Cargo.lock"]).is_some_and(|files| !files.is_empty());
        let commit = if known { self.git(&["rev-parse", "HEAD"]) } else { None };
        let changed = commit.is_some() && self.changed();
        match named.or(commit.as_deref()).map(short) {
            Some(revision) if !changed => Ok(revision.to_owned()),
            revision => {
                let revision = revision.map(|revision| format!("{revision}, ")).unwrap_or_default();
                Ok(format!("{revision}sources {}", self.hash()?))
            }
        }
    }

    /// Whether there are uncommitted changes, or git cannot tell.
    fn changed(&self) -> bool {
        let parts = self.parts.iter().filter_map(|part| part.strip_prefix(&self.workspace).ok()?.to_str());
        let status = ["--no-optional-locks", "status", "--porcelain", "--"].into_iter().chain(parts);
        self.git(&status.collect::<Vec<_>>()).is_none_or(|changes| !changes.is_empty())
    }

    /// The output of a git command; `None` if it fails.
    fn git(&self, arguments: &[&str]) -> Option<String> {
        let mut git = Command::new("git");
        // A git hook sets these variables for its own purpose.
        for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
            git.env_remove(name);
        }
        let output = git.arg("-C").arg(&self.workspace).args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Hash of the names and contents of all files.
    fn hash(&self) -> io::Result<String> {
        let mut hasher = XxHash64::default();
        for file in &self.files {
            let (name, content) = (file.strip_prefix(&self.workspace).unwrap_or(file), fs::read(file)?);
            hasher.write(format!("{} {}\n", name.display(), content.len()).as_bytes());
            hasher.write(&content);
        }
        Ok(format!("{:016x}", hasher.finish())[..SHORT].to_owned())
    }

    /// The files that trigger a new build: the sources, and in release builds also git's record of the current commit.
    /// During development, a commit does not recompile unchanged sources.
    fn watched(&self) -> Vec<PathBuf> {
        let shipped = env::var("PROFILE").is_ok_and(|profile| profile == "release");
        let notes: &[&str] = if shipped { &["HEAD", "logs/HEAD"] } else { &[] };
        let notes = notes.iter().filter_map(|name| self.git(&["rev-parse", "--git-path", name]));
        // A missing file would trigger a build every time.
        let notes = notes.map(|path| self.workspace.join(path)).filter(|path| path.is_file());
        self.parts.iter().cloned().chain(notes).collect()
    }
}

/// Adds a file, or all files in a folder except for hidden and generated ones.
fn collect(path: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        if name != "__pycache__" && !name.to_string_lossy().starts_with('.') {
            collect(&entry.path(), files)?;
        }
    }
    Ok(())
}

/// A shortened hash; other names are unchanged.
fn short(name: &str) -> &str {
    let hash = name.len() >= 40 && name.bytes().all(|b| b.is_ascii_hexdigit());
    if hash { &name[..SHORT] } else { name }
}
