//! The adapter that a run starts from. It stays on the device, as the reference of objectives.

use crate::WorkerError;
use crate::lora::LoraLayout;
use ballast_adapter::Fitted;
use ballast_basemodel::Architecture;
use ballast_common::{ErrorCode, Failure};
use ballast_kernels::Backend;
use ballast_proto::INITIAL_ADAPTER;
use ballast_proto::v1::RunSpec;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::path::Path;

/// An adapter as the coordinator sends it, with the settings that the run must have.
#[derive(Clone, Debug)]
pub struct InitialAdapter {
    /// LoRA rank.
    pub rank: u32,
    /// LoRA alpha.
    pub alpha: f64,
    /// Whether alpha is divided by the square root of the rank.
    pub rslora: bool,
    /// The adapted modules: names in the order of a layer, or paths if only some layers have them.
    pub target_modules: Vec<String>,
    /// The content of [`INITIAL_ADAPTER`].
    pub parameters: Bytes,
}

impl InitialAdapter {
    /// Reads a PEFT directory.
    ///
    /// # Errors
    /// Those of [`Fitted::read`], and when its layers have different ranks or scalings.
    pub fn read(directory: &Path, architecture: &Architecture) -> Result<Self, Failure> {
        let Fitted { rank, alpha, rslora, padded, target_modules, parameters } = Fitted::read(directory, architecture)?;
        if padded {
            let message = format!(
                "{}: its layers have different ranks or scalings (`rank_pattern`, `alpha_pattern`), and a run has one of each: \
                 `ballast adapter scale` with a factor of 1 gives them the same",
                directory.display()
            );
            return Err(Failure::new(ErrorCode::AdapterUnusable, message));
        }
        let parameters = parameters.into_iter().flat_map(f32::to_le_bytes).collect();
        Ok(Self { rank, alpha, rslora, target_modules, parameters })
    }
}

/// The initial adapter on a device.
pub(crate) struct Reference<B: Backend> {
    sha256: String,
    pub(crate) parameters: B::Reals,
}

impl<B: Backend> Reference<B> {
    /// Room for the run's initial adapter; `None` if it has none.
    pub(crate) fn allocate(backend: &B, layout: &LoraLayout, run: &RunSpec) -> Result<Option<Self>, WorkerError> {
        let sha256 = run.initial_adapter_sha256.clone();
        Ok(if sha256.is_empty() {
            None
        } else {
            Some(Self { sha256, parameters: backend.reals(layout.parameters())? })
        })
    }

    /// Loads the adapter from the files of a state, and returns its parameters.
    pub(crate) fn import(&mut self, backend: &B, files: &[(String, Bytes)]) -> Result<Vec<f32>, WorkerError> {
        let bad = |detail: &str| WorkerError::State { file: INITIAL_ADAPTER.into(), detail: detail.into() };
        let (_, bytes) = files.iter().find(|(name, _)| name == INITIAL_ADAPTER).ok_or_else(|| bad("is missing"))?;
        if hex::encode(Sha256::digest(bytes)) != self.sha256 {
            return Err(bad("is not the adapter that this run starts from"));
        }
        let parameters: Vec<f32> = bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
        backend.write_reals(&mut self.parameters, &parameters)?;
        Ok(parameters)
    }
}
