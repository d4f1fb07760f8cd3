//! The numerics of each build that trained a run, as recorded in `run.json`.

use ballast_proto::v1::NumericsFingerprint;
use serde::{Deserialize, Serialize};

/// The numerics fingerprint of the first worker of a build.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numerics {
    /// Version and source revision; empty in files of older versions.
    #[serde(default)]
    pub(super) build: String,
    binary_sha256: String,
    backend: String,
    arithmetic: String,
    weights_sha256: String,
}

impl Numerics {
    /// The fingerprint of a worker of this build.
    #[must_use]
    pub fn new(wire: NumericsFingerprint, build: &str) -> Self {
        let NumericsFingerprint { binary_sha256, backend, arithmetic, weights_sha256 } = wire;
        Self { build: build.to_owned(), binary_sha256, backend, arithmetic, weights_sha256 }
    }

    /// The kind of device, such as `cpu`.
    #[must_use]
    pub fn backend(&self) -> &str {
        &self.backend
    }

    /// A note for the user when another build continues the run with different numerics.
    #[must_use]
    pub fn changed(&self, next: &Self) -> Option<String> {
        (self.arithmetic != next.arithmetic).then(|| {
            format!(
                "the run was computed with {:?} before and continues with {:?}: its last bits may differ from those of a run that was not \
                 upgraded",
                self.arithmetic, next.arithmetic
            )
        })
    }
}

impl From<Numerics> for NumericsFingerprint {
    fn from(kept: Numerics) -> Self {
        let Numerics { build: _, binary_sha256, backend, arithmetic, weights_sha256 } = kept;
        Self { binary_sha256, backend, arithmetic, weights_sha256 }
    }
}
