//! The coordinator's certificate, the authority for client certificates, and the tokens.
//!
//! [`Security::load`] reads and checks all files before a port is opened. When files change later, they are read again
//! for new connections ([`reload`]); existing connections are not affected.

mod local;
mod reload;
mod tls;
mod tokens;

pub use local::{LocalAccess, LocalTls};
pub(crate) use reload::{ConnectionSecurity, ReloadedSecurity};
pub use tokens::Role;
pub(crate) use tokens::Tokens;

use ballast_common::Failure;
use ballast_proto::security::{Authorities, Identity, SecurityFile};
use ballast_runfile as runfile;
use reload::FileVersions;
use rustls::ServerConfig;
use std::{path::Path, sync::Arc};

/// The loaded files of the `[security]` section.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub(crate) tls: Option<Arc<ServerConfig>>,
    pub(crate) tokens: Option<Arc<Tokens>>,
    /// The paths, and the versions of the files that were loaded.
    files: runfile::Security,
    versions: FileVersions,
}

impl Security {
    /// Loads all files in the section. An empty section means no TLS, and every client has all permissions.
    ///
    /// # Errors
    /// `SecurityFile` when a file is missing, malformed, expired, or readable by other users.
    pub fn load(settings: &runfile::Security) -> Result<Self, Failure> {
        // Before reading, so that a file that changes meanwhile is read again.
        let versions = FileVersions::of(settings);
        let identity = identity(settings)?;
        let client_ca = settings.client_ca.as_deref().map(|path| Authorities::load(client_ca(path))).transpose()?;
        let tls = identity.map(|identity| tls::server_config(&identity, client_ca.as_ref())).transpose()?;
        let tokens = settings.token_file.as_deref().map(|path| Tokens::load(token_file(path))).transpose()?;
        Ok(Self { tls: tls.map(Arc::new), tokens: tokens.map(Arc::new), files: settings.clone(), versions })
    }

    fn has_files(&self) -> bool {
        self.versions != FileVersions::default()
    }

    /// Loads the files again if they have changed.
    fn reload(&self) -> Option<Result<Self, Failure>> {
        (FileVersions::of(&self.files) != self.versions).then(|| Self::load(&self.files))
    }
}

fn identity(settings: &runfile::Security) -> Result<Option<Identity>, Failure> {
    let (Some(certificate), Some(key)) = (&settings.certificate, &settings.private_key) else { return Ok(None) };
    let certificate = SecurityFile::new("security.certificate", certificate);
    Identity::load(certificate, SecurityFile::new("security.private_key", key)).map(Some)
}

fn client_ca(path: &Path) -> SecurityFile<'_> {
    SecurityFile::new("security.client_ca", path)
}

fn token_file(path: &Path) -> SecurityFile<'_> {
    SecurityFile::new("security.token_file", path)
}
