//! Where a run takes place, and what it writes.

use crate::words::*;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// `[cluster]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// Number of workers. The run starts as soon as this many are ready, and takes no more.
    pub workers: u32,
    /// Minimum number of workers. With fewer, the run waits.
    pub min_workers: u32,
    /// How long to wait for all `workers` once `min_workers` are ready, in milliseconds. This applies to the start, and
    /// to a restart after all workers were lost.
    pub gather_ms: u64,
    /// Device of workers that are started without `--device`: `cpu`, or `cuda` for the GPU with the worker's number on
    /// its machine.
    pub device: Device,
    /// Number of compute threads per worker; 0 divides the machine's cores among its workers.
    pub threads: u32,
    /// Address that the coordinator listens on. Port 0 takes a free port, only with `ballast train`; it also takes a
    /// free port when the default one is in use.
    pub bind: String,
    /// Allow other machines to connect without TLS and tokens (same as `--insecure`).
    pub insecure: bool,
    /// Number of steps whose data is sent ahead while steps take less than half a second.
    pub prefetch_steps: u32,
    /// How workers sum their gradients: `auto` uses NCCL between CUDA devices and TCP between CPUs.
    pub collective: Collective,
    /// What to do with a worker that delays all others: `warn`, or `drain`. A drained worker is asked to leave after
    /// the current step and is not admitted again; at least `min_workers` stay.
    pub on_slow_worker: OnSlowWorker,
    /// A worker is slow if its time per token is more than this many times the median of the others ...
    pub slow_factor: f64,
    /// ... in three quarters of this number of steps in which it had data.
    pub slow_steps: u32,
    /// End the run when no worker has been ready for this long, in milliseconds. It must be longer than loading a model
    /// takes; 0 waits forever.
    pub idle_ms: u64,
    /// If workers were lost shortly before the end: how long `ballast coordinator` stays to tell their replacements
    /// that the run is complete, in milliseconds.
    pub farewell_ms: u64,
    /// Timeouts, in milliseconds, each longer than the one before: interval of a worker's heartbeats ...
    pub heartbeat_ms: u64,
    /// ... a worker without heartbeats for this long is lost ...
    pub lease_ms: u64,
    /// ... a worker whose computation makes no progress for this long is hung ...
    pub progress_ms: u64,
    /// ... workers that cannot connect to each other for this long try again in a new generation ...
    pub collective_ms: u64,
    /// ... a worker that is not ready this long after joining has failed to load.
    pub load_ms: u64,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            workers: 2,
            min_workers: 1,
            gather_ms: 60_000,
            device: Device::Cpu,
            threads: 0,
            bind: "127.0.0.1:7070".into(),
            insecure: false,
            prefetch_steps: 2,
            collective: Collective::Auto,
            on_slow_worker: OnSlowWorker::Warn,
            slow_factor: 3.0,
            slow_steps: 20,
            idle_ms: 0,
            farewell_ms: 30_000,
            heartbeat_ms: 500,
            lease_ms: 5_000,
            progress_ms: 60_000,
            collective_ms: 120_000,
            load_ms: 600_000,
        }
    }
}

/// `[security]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Security {
    /// The coordinator's certificate (PEM), followed by its issuers. Workers then need `https://` and `--ca`. Without
    /// it there is no TLS.
    pub certificate: Option<PathBuf>,
    /// Private key of the certificate (PEM), readable only by its owner.
    pub private_key: Option<PathBuf>,
    /// Certificate authorities (PEM) for clients: every client must present a certificate signed by one of them (mutual
    /// TLS).
    pub client_ca: Option<PathBuf>,
    /// Tokens of workers, operators and observers, one `ROLE TOKEN` per line, readable only by its owner. Without it
    /// every client has all permissions.
    pub token_file: Option<PathBuf>,
}

/// `[checkpoint]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Checkpoint {
    /// Number of steps between checkpoints; 0 saves only at the end.
    pub every: u64,
    /// Number of checkpoints to keep.
    pub keep: u32,
    /// What to do when the run directory already contains a run.
    pub resume: Resume,
    /// Where to keep checkpoints, the final adapter and `run.json`: `s3://bucket/prefix`, `gs://bucket/prefix`,
    /// `az://container/prefix` or `file:///directory`, a different one for each run. By default the run directory.
    /// Credentials come from the environment. Ledger, metrics and report always stay in the run directory.
    pub store: String,
    /// What to do when a checkpoint cannot be saved: `stop` the run, or `continue` with a warning until the next
    /// checkpoint. The one of the last step must be saved in any case.
    pub on_failure: OnFailure,
    /// Time limit for saving one checkpoint, in milliseconds.
    pub save_ms: u64,
}

impl Default for Checkpoint {
    fn default() -> Self {
        Self {
            every: 50,
            keep: 3,
            resume: Resume::Auto,
            store: String::new(),
            on_failure: OnFailure::Stop,
            save_ms: 600_000,
        }
    }
}

/// `[observe]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Observe {
    /// Number of steps between progress lines when the output is not a terminal.
    pub log_every: u64,
}

impl Default for Observe {
    fn default() -> Self {
        Self { log_every: 1 }
    }
}
