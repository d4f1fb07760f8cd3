//! Downloads models and data sets from the Hugging Face hub into the cache that all its tools share.
//!
//! [`Hub`] has the settings for access; a [`Snapshot`] is a repository at one commit, from which files are downloaded.
//! [`Hub::dataset`] selects the files of a data set. Requests use reqwest, like those to buckets, so the same proxies
//! and certificates apply.
#![forbid(unsafe_code)]

mod cache;
mod certificates;
mod client;
mod dataset;
mod download;
mod environment;
mod error;
mod fault;
pub mod http;
mod progress;
mod public_file;
mod repository;
mod snapshot;

use environment::Environment;
use progress::Watcher;
use repository::Repository;
use std::time::Duration;

pub use error::Error;
pub use progress::Transfer;
pub use repository::{DEFAULT_REVISION, is_name, is_revision};
pub use snapshot::Snapshot;

/// Pause before the first retry.
const PAUSE: Duration = Duration::from_secs(1);

/// Settings for access to the hub. Its `Debug` text does not show the token.
#[derive(Clone)]
pub struct Hub {
    environment: Environment,
    watcher: Watcher,
    pause: Duration,
}

impl Hub {
    /// Reads the settings from the environment variables of `huggingface_hub`: the cache (`HF_HUB_CACHE`, `HF_HOME`,
    /// `XDG_CACHE_HOME`), the token (`HF_TOKEN`, `HF_TOKEN_PATH`), `HF_ENDPOINT`, `HF_HUB_OFFLINE` or
    /// `TRANSFORMERS_OFFLINE`, `HF_HUB_DOWNLOAD_TIMEOUT`, and the usual variables for proxies.
    ///
    /// # Errors
    /// When a variable has an invalid value, or none determines the cache directory.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// [`Self::from_env`] with other variables. Certificates are still found with the variables of the process.
    ///
    /// # Errors
    /// As [`Self::from_env`].
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        Ok(Self { environment: Environment::read(variable)?, watcher: Watcher::log(), pause: PAUSE })
    }

    /// Reports transfers to `watch` instead of the log. The progress of a download is reported at most once per
    /// `every`.
    #[must_use]
    pub fn watched(self, every: Duration, watch: impl Fn(&Transfer) + Send + Sync + 'static) -> Self {
        Self { watcher: Watcher::new(every, watch), ..self }
    }

    /// Sets how long a transfer may stall before it fails. The default is a minute.
    #[must_use]
    pub fn with_stall(mut self, stall: Duration) -> Self {
        self.environment.silence = stall;
        self
    }

    /// Uses only the cache. `reason` says in messages who forbids downloads.
    #[must_use]
    pub fn without_downloads(mut self, reason: &'static str) -> Self {
        self.environment.offline = Some(reason);
        self
    }

    /// Sets the pause before the first retry. The default is a second; each further pause is twice as long.
    #[must_use]
    pub fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Lists the files of the model `owner/name` at a revision. Blocks.
    ///
    /// # Errors
    /// When there is no such model or revision, or it is neither in the cache nor within reach.
    pub fn model(&self, name: &str, revision: &str) -> Result<Snapshot<'_>, Error> {
        Snapshot::open(self, Repository::model(name), revision)
    }
}

impl std::fmt::Debug for Hub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let token = if self.environment.token.is_some() { "set" } else { "none" };
        f.debug_struct("Hub")
            .field("cache", &self.environment.cache)
            .field("endpoint", &self.environment.endpoint.as_str())
            .field("token", &token)
            .finish_non_exhaustive()
    }
}
