//! What a run takes from this machine: threads and the base model.

use crate::{Device, WorkerError};
use ballast_basemodel::{BaseModel, ModelSource};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::RunSpec;

/// Settings of the run that this worker's command line overrides.
#[derive(Clone, Debug, Default)]
pub struct LocalOverrides {
    /// Source of the base model.
    pub model: Option<String>,
    /// Device to compute on.
    pub device: Option<Device>,
    /// Number of CPU threads.
    pub threads: Option<usize>,
    /// Memory of the machine in bytes.
    pub memory: usize,
    /// Whether it may listen on addresses that other machines can reach.
    pub insecure: bool,
}

/// Starts the threads beside those of the backend. Returns the number of compute threads.
pub(crate) fn start_threads(run: &RunSpec, overrides: &LocalOverrides) -> usize {
    let threads = overrides.threads.unwrap_or(run.threads as usize);
    // rayon reads weights and hashes states, with as many threads as the matrix products have. This fails if a pool exists already, as in a
    // process that embeds a worker; then that pool is used.
    let _ = rayon::ThreadPoolBuilder::new().num_threads(threads).build_global();
    threads
}

/// Opens the run's base model, from `override_source` if that is given.
pub(crate) fn base_model(run: &RunSpec, override_source: Option<&str>) -> Result<BaseModel, WorkerError> {
    let expected = run.base_model.as_ref().ok_or_else(|| WorkerError::RunSpec("base_model is missing".into()))?;
    let revision = Some(expected.revision.as_str()).filter(|revision| !revision.is_empty());
    let source = match override_source {
        Some(source) => ModelSource::parse(source, None)?,
        None => ModelSource::parse(&expected.source, revision)?,
    };
    let model = source.fetch()?;
    let sha256 = model.sha256()?;
    if sha256 == expected.sha256 {
        return Ok(model);
    }
    Err(Failure::new(
        ErrorCode::ModelMismatch,
        format!(
            "the base model at {} has sha256 {sha256}, the run's has {}: give this worker the same files (--model)",
            override_source.unwrap_or(&expected.source),
            expected.sha256
        ),
    )
    .into())
}
