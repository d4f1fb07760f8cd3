//! The settings of a run file that workers need for any work on its model.

use ballast_proto::v1::{self, RunSpec, Timeouts};
use ballast_runfile::{Cluster, Device, Dtype, Isa, RunFile};

/// The base model and how it is computed. Everything about training is unset.
pub(crate) fn computation(run: &RunFile, model_sha256: &str) -> RunSpec {
    RunSpec {
        base_model: Some(v1::BaseModel {
            source: run.model.source.clone(),
            revision: run.model.revision.clone().unwrap_or_default(),
            sha256: model_sha256.to_owned(),
        }),
        dtype: match run.model.dtype {
            Dtype::F32 => v1::Dtype::F32.into(),
            Dtype::Bf16 => v1::Dtype::Bf16.into(),
        },
        isa: match run.train.isa {
            Isa::Auto => v1::Isa::Auto.into(),
            Isa::Amx => v1::Isa::Amx.into(),
            Isa::Avx512Bf16 => v1::Isa::Avx512Bf16.into(),
            Isa::Avx512 => v1::Isa::Avx512.into(),
            Isa::Avx2 => v1::Isa::Avx2.into(),
            Isa::Portable => v1::Isa::Portable.into(),
        },
        device: match run.cluster.device {
            Device::Cpu => v1::Device::Cpu.into(),
            Device::Cuda => v1::Device::Cuda.into(),
        },
        threads: run.cluster.threads,
        workers: run.cluster.workers,
        timeouts: Some(timeouts(&run.cluster)),
        ..RunSpec::default()
    }
}

pub(crate) fn timeouts(cluster: &Cluster) -> Timeouts {
    Timeouts {
        heartbeat_interval_ms: cluster.heartbeat_ms,
        lease_ms: cluster.lease_ms,
        progress_ms: cluster.progress_ms,
        collective_ms: cluster.collective_ms,
        load_ms: cluster.load_ms,
    }
}
