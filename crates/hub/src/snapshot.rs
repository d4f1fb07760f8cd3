//! The files of a repository at one commit.

use crate::Error;
use crate::Hub;
use crate::cache::RepositoryCache;
use crate::client::{Client, RemoteFile};
use crate::download::{PendingFile, length};
use crate::environment::Environment;
use crate::fault::Fault;
use crate::progress::Meter;
use crate::repository::{Repository, is_commit, is_file_name};
use backon::{BackoffBuilder, ExponentialBuilder};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Number of retries without any progress in between.
const ATTEMPTS: usize = 4;

/// A repository at one commit, on the hub or only in the cache.
pub struct Snapshot<'a> {
    hub: &'a Hub,
    repository: Repository,
    revision: String,
    commit: String,
    files: BTreeSet<String>,
    cache: RepositoryCache,
    origin: Origin,
}

/// The source of files that are not in the cache.
enum Origin {
    Hub(Box<Client>),
    /// None: this variable disables downloads.
    Forbidden(&'static str),
    /// None: the hub could not be reached, for this reason.
    Unreachable(String),
}

/// The API's response about a repository.
#[derive(Deserialize)]
struct Listing {
    sha: String,
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    rfilename: String,
}

impl<'a> Snapshot<'a> {
    /// Requests the commit and files of a revision from the hub. If the hub is disabled or unreachable, the cache is
    /// used.
    pub(crate) fn open(hub: &'a Hub, repository: Repository, revision: &str) -> Result<Self, Error> {
        let cache = RepositoryCache::new(&hub.environment.cache, &repository);
        if let Some(variable) = hub.environment.offline {
            return Self::cached(hub, repository.clone(), revision, cache, Origin::Forbidden(variable))?
                .ok_or_else(|| absent(&hub.environment, &repository, revision, "it", variable));
        }
        let client = Client::new(&hub.environment)?;
        let error = match list(hub, &client, &repository, revision) {
            Ok(Listing { sha: commit, siblings }) => {
                let files = siblings.into_iter().map(|s| s.rfilename).filter(|name| is_file_name(name)).collect();
                let (revision, origin) = (revision.to_owned(), Origin::Hub(Box::new(client)));
                return Ok(Self { hub, repository, revision, commit, files, cache, origin });
            }
            Err(error) => error,
        };
        // Errors in the name or token are returned. Temporary failures need not stop a run whose files are in the
        // cache.
        if matches!(error, Error::Download { .. }) {
            let origin = Origin::Unreachable(error.to_string());
            if let Some(cached) = Self::cached(hub, repository, revision, cache, origin)? {
                tracing::warn!("{error}; {} at {revision} is taken from the cache", cached.repository);
                return Ok(cached);
            }
        }
        Err(error)
    }

    fn cached(
        hub: &'a Hub,
        repository: Repository,
        revision: &str,
        cache: RepositoryCache,
        origin: Origin,
    ) -> Result<Option<Self>, Error> {
        let Some(commit) = cache.commit(revision)? else { return Ok(None) };
        let Ok(files) = cache.files(&commit) else { return Ok(None) };
        Ok(Some(Self { hub, repository, revision: revision.to_owned(), commit, files, cache, origin }))
    }

    /// Whether the repository has this file.
    #[must_use]
    pub fn has(&self, file: &str) -> bool {
        self.files.contains(file)
    }

    /// The names of its files.
    #[must_use]
    pub fn files(&self) -> &BTreeSet<String> {
        &self.files
    }

    /// The directory with the downloaded files.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.cache.snapshot(&self.commit)
    }

    /// Whether only the cache is available, which may not contain all files.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        !matches!(self.origin, Origin::Hub(_))
    }

    /// The error for a missing file. `hint` is added if the hub itself does not have it.
    #[must_use]
    pub fn lacks(&self, what: &str, hint: &str) -> Error {
        match &self.origin {
            Origin::Hub(_) => self.repository.not_found(format!("{} holds no {what}{hint}", self.repository)),
            Origin::Forbidden(variable) => {
                absent(&self.hub.environment, &self.repository, &self.revision, what, variable)
            }
            Origin::Unreachable(error) => Error::Download {
                repo: self.repository.to_string(),
                what: format!("{what} is not in the cache, and the hub does not answer ({error})"),
            },
        }
    }

    /// Returns the paths of these files, which must be in the repository. Missing ones are downloaded, and appear in
    /// the snapshot only when all are complete.
    ///
    /// # Errors
    /// When a download fails or is forbidden.
    pub fn fetch<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> Result<Vec<PathBuf>, Error> {
        let names: Vec<&str> = names.into_iter().collect();
        let missing: Vec<&str> = names.iter().copied().filter(|name| !self.directory().join(name).is_file()).collect();
        if !missing.is_empty() {
            self.download(&missing)?;
        }
        Ok(names.into_iter().map(|name| self.directory().join(name)).collect())
    }

    /// Records the commit of the revision for later runs without a network.
    ///
    /// # Errors
    /// When the cache cannot be written.
    pub fn remember(&self) -> Result<(), Error> {
        if self.is_cached() {
            return Ok(());
        }
        let noted = self.cache.remember(&self.revision, &self.commit);
        noted.map_err(|e| self.explain("its revision", &Fault::disk(&self.hub.environment.cache, &e)))
    }

    fn download(&self, names: &[&str]) -> Result<(), Error> {
        let Origin::Hub(client) = &self.origin else { return Err(self.lacks(names.first().unwrap_or(&"it"), "")) };
        let url = |name: &str| {
            let parts = self.repository.path().into_iter().chain(["resolve", &self.commit]).chain(name.split('/'));
            self.hub.environment.address(parts)
        };
        let mut described: Vec<(&str, RemoteFile)> = Vec::new();
        for &name in names {
            let mut retries = Retries::new(self.hub, &self.repository, true);
            let answer = retries.ask(|| client.describe(&url(name)));
            described.push((name, answer.map_err(|fault| self.explain(name, &fault))?));
        }
        let there = |d: &RemoteFile| length(&self.cache.blob(&d.etag)).or_else(|| length(&self.cache.part(&d.etag)));
        let total: u64 = described.iter().map(|(_, d)| d.size).sum();
        let kept: u64 = described.iter().filter_map(|(_, d)| Some(there(d)?.min(d.size))).sum();
        self.cache.check_room(total - kept).map_err(|fault| self.explain("its files", &fault))?;
        let meter = Meter::start(&self.hub.watcher, self.repository.to_string(), total, kept);
        for (name, described) in &described {
            let mut retries = Retries::new(self.hub, &self.repository, true);
            let silence = self.hub.environment.silence;
            let wanted = PendingFile { url: url(name), described, cache: &self.cache, meter: &meter, silence };
            let fetched = wanted.fetch(client, |fault| retries.wait(fault));
            fetched.map_err(|fault| self.explain(name, &fault))?;
        }
        for (name, described) in &described {
            let linked = self.cache.link(&self.commit, name, &described.etag);
            linked.map_err(|e| self.explain(name, &Fault::disk(&self.directory().join(name), &e)))?;
        }
        Ok(())
    }

    fn explain(&self, what: &str, fault: &Fault) -> Error {
        fault.explain(&self.hub.environment, &self.repository, what)
    }
}

fn list(hub: &Hub, client: &Client, repository: &Repository, revision: &str) -> Result<Listing, Error> {
    let api = ["api", repository.collection()].into_iter().chain(repository.name.split('/'));
    let url = hub.environment.address(api.chain(["revision", revision]));
    let listing = Retries::new(hub, repository, false).ask(|| match client.json::<Listing>(&url) {
        Ok(listing) if !is_commit(&listing.sha) => Err(Fault::Damaged("the hub's answer names no commit".into())),
        answer => answer,
    });
    listing.map_err(|fault| fault.explain(&hub.environment, repository, "its list of files"))
}

/// The error for something that is not in the cache while downloads are disabled.
fn absent(environment: &Environment, repository: &Repository, revision: &str, what: &str, variable: &str) -> Error {
    let cache = environment.cache.display();
    let message = format!(
        "{repository} at {revision}: {what} is not in the cache {cache}, and {variable} forbids to download it"
    );
    repository.not_found(message)
}

/// Retries requests after temporary failures: a limited number of times, with increasing pauses or those requested by
/// the hub.
pub(crate) struct Retries<'a> {
    hub: &'a Hub,
    source: String,
    /// Whether the hub has responded before.
    reached: bool,
    pauses: Box<dyn Iterator<Item = Duration>>,
}

impl<'a> Retries<'a> {
    /// `source` is named in reports.
    pub(crate) fn new(hub: &'a Hub, source: &impl ToString, reached: bool) -> Self {
        Self { hub, source: source.to_string(), reached, pauses: pauses(hub.pause) }
    }

    pub(crate) fn ask<T>(&mut self, mut question: impl FnMut() -> Result<T, Fault>) -> Result<T, Fault> {
        loop {
            match question() {
                Err(fault) => self.wait(fault)?,
                answer => return answer,
            }
        }
    }

    /// Waits for the next attempt, or returns the fault.
    fn wait(&mut self, fault: Fault) -> Result<(), Fault> {
        if matches!(fault, Fault::Cut { moved: true, .. }) {
            self.pauses = pauses(self.hub.pause);
        }
        let Some(pause) = self.pauses.next().and_then(|planned| fault.pause(planned, self.reached)) else {
            return Err(fault);
        };
        let reason = format!("{}; trying again in {:.0} s", fault.reason(), pause.as_secs_f64().ceil());
        self.hub.watcher.waits(&self.source, reason);
        std::thread::sleep(pause);
        Ok(())
    }
}

fn pauses(first: Duration) -> Box<dyn Iterator<Item = Duration>> {
    Box::new(ExponentialBuilder::default().with_min_delay(first).with_max_times(ATTEMPTS).with_jitter().build())
}
