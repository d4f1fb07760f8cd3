//! Where tasks are computed, as the user asks for it.

use ballast_common::{ErrorCode, Failure};
use ballast_engine::Device;
use ballast_runfile::{self as runfile, Cluster, Security};
use std::net::SocketAddr;

/// The limit of `cluster.threads`.
const MAX_THREADS: usize = 4096;

/// Where models are computed: in this process, unless `workers` or `bind` is set.
#[derive(Clone, Debug)]
pub struct Compute {
    /// What to compute on.
    pub device: Device,
    /// Compute threads, of each worker if there are any; 0 for all cores.
    pub threads: usize,
    /// The number of worker processes to start on this machine. With `bind`, how many are expected.
    pub workers: Option<u32>,
    /// The address at which workers on other hosts join.
    pub bind: Option<SocketAddr>,
    /// TLS and tokens at this address.
    pub security: Security,
    /// Whether other machines may connect without them.
    pub insecure: bool,
}

impl Compute {
    /// These options as the section of a run file.
    pub(super) fn cluster(&self) -> Result<Cluster, Failure> {
        let is_open = !self.insecure && self.security.missing().is_some();
        if let Some(bind) = self.bind.filter(|bind| is_open && !bind.ip().is_loopback()) {
            let message = format!(
                "other machines reach --bind {bind}: give --certificate, --private-key and --token-file (`ballast certs` \
                 makes them), or add --insecure if they are trusted"
            );
            return Err(Failure::new(ErrorCode::InsecureBind, message));
        }
        if self.threads > MAX_THREADS {
            let message = format!("--threads {}: at most {MAX_THREADS} are allowed, 0 for all cores", self.threads);
            return Err(Failure::new(ErrorCode::Usage, message));
        }
        let default = Cluster::default();
        Ok(Cluster {
            workers: self.workers.unwrap_or(1),
            device: if self.device == Device::Cpu { runfile::Device::Cpu } else { runfile::Device::Cuda },
            threads: self.threads as u32,
            bind: self.bind.map_or(default.bind, |bind| bind.to_string()),
            insecure: self.insecure,
            ..default
        })
    }
}
