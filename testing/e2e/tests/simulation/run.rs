//! The run that every simulated cluster trains.

use ballast_basemodel::{Architecture, StoredWeights};
use ballast_coordinator::security::Security;
use ballast_coordinator::{Binary, Limits, ModelInfo, RunData, StartOptions};
use ballast_proto::v1::{Sequence, TokenRange};
use ballast_runfile::{Resolved, RunFile, TargetModules};
use ballast_storage::checkpoint::AdapterShapes;
use std::path::Path;
use std::sync::Arc;

/// Its directory on the coordinator's disk.
pub(crate) const DIRECTORY: &str = "/run";
/// Samples of the prepared set.
pub(crate) const SAMPLES: u64 = 100;
/// Number of epochs.
const EPOCHS: u64 = 3;
/// Samples per step.
pub(crate) const GLOBAL_BATCH: u64 = 5;
/// Total number of steps.
pub(crate) const STEPS: u64 = EPOCHS * SAMPLES / GLOBAL_BATCH;
/// Rank of the adapter.
const RANK: usize = 2;
/// Port of the coordinator.
pub(crate) const PORT: u16 = 7070;

fn sequence(sample: u64) -> Sequence {
    let length = 4 + (sample % 3) as u32;
    let first = sample as u32;
    Sequence {
        sample,
        token_ids: (first..first + length).collect(),
        loss: vec![TokenRange { start: 2, end: length }],
        weights: Vec::new(),
    }
}

/// Names and shapes of the adapter's tensors.
pub(crate) fn shapes() -> AdapterShapes {
    AdapterShapes::new(&Architecture::tiny(), RANK, &["q_proj"])
}

/// Build of coordinator and workers.
pub(crate) const BUILD: &str = "1 (a)";

/// Options of the coordinator. The timeouts suit a network with latencies of milliseconds.
pub(crate) fn options(workers: u32) -> StartOptions {
    let mut run = RunFile::default();
    run.run.name = "simulated".into();
    run.run.dir = Path::new(DIRECTORY).to_owned();
    run.model.source = "hf:org/model".into();
    run.lora.rank = RANK as u32;
    run.lora.target_modules = TargetModules::Names(vec!["q_proj".into()]);
    run.train.epochs = EPOCHS as _;
    run.train.global_batch = GLOBAL_BATCH as _;
    run.train.micro_batch_tokens = 6;
    run.cluster.workers = workers;
    run.cluster.gather_ms = 2_000;
    run.cluster.heartbeat_ms = 100;
    run.cluster.lease_ms = 1_000;
    run.cluster.progress_ms = 2_000;
    run.cluster.collective_ms = 4_000;
    run.cluster.load_ms = 10_000;
    run.checkpoint.every = 4;
    StartOptions {
        resolved: Arc::new(Resolved { run, origins: Default::default(), path: "run.toml".into() }),
        model: ModelInfo {
            sha256: "model".into(),
            original: None,
            architecture: Architecture::tiny(),
            weights: StoredWeights { bytes: 0, bf16: false },
            stop_ids: vec![2],
            decode: Arc::new(|ids| ids.iter().filter_map(|id| char::from_u32(*id)).collect()),
        },
        data: RunData { samples: (0..SAMPLES).map(sequence).collect(), sha256: "data".into(), ..RunData::default() },
        binary: Binary { build: BUILD.into(), sha256: "binary".into() },
        security: Security::default(),
        limits: Limits::of(workers),
    }
}
