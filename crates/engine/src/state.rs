//! The training state: everything that a step reads and writes.

mod files;
mod hash;

use crate::WorkerError;
use crate::exact;
use crate::lora::LoraLayout;
use ballast_kernels::Backend;
use bytes::Bytes;
use files::{ADAPTER_FILE, HostState, OPTIMIZER_FILE};
use hash::sha256;

/// A training state as files.
#[derive(Clone, Debug)]
pub struct ExportedState {
    /// Number of steps, including skipped ones.
    pub step: u64,
    /// SHA-256 of the state, as in [`crate::trainer::StepOutcome`].
    pub state_sha256: [u8; 32],
    /// Name and content: `adapter_model.safetensors`, `optimizer.safetensors`.
    pub files: Vec<(String, Vec<u8>)>,
}

/// The training state after a step. Equal on all ranks.
pub(crate) struct TrainingState<B: Backend> {
    /// Number of steps, including skipped ones.
    pub(crate) step: u64,
    /// Number of updates, for the optimizer's bias correction: a skipped step has none.
    pub(crate) updates: u64,
    /// The adapter's parameters, in the order of its [`LoraLayout`].
    pub(crate) parameters: B::Reals,
    pub(crate) first_moment: B::Reals,
    pub(crate) second_moment: B::Reals,
    /// Fixed-point exponents of the next step, one per tensor.
    pub(crate) exponents: Vec<i32>,
    average: Option<Average<B>>,
}

/// An exponential moving average of the parameters.
struct Average<B: Backend> {
    decay: f64,
    parameters: B::Reals,
}

/// A copy of a training state in host memory. It can be converted to files on another thread while training continues.
#[derive(Clone, Debug)]
pub struct StateCopy {
    host: HostState,
    layout: LoraLayout,
}

impl StateCopy {
    /// Number of steps, including skipped ones.
    #[must_use]
    pub fn step(&self) -> u64 {
        self.host.step
    }

    /// Converts the state to files. The adapter's file depends only on its tensors.
    ///
    /// # Errors
    /// [`WorkerError::Internal`] when a tensor cannot be written.
    pub fn export(self) -> Result<ExportedState, WorkerError> {
        let Self { mut host, layout } = self;
        let vectors = [&host.parameters[..], &host.first_moment, &host.second_moment, &host.average];
        let state_sha256 = sha256(host.updates, vectors, &host.exponents);
        let adapter = host.adapter_file(&layout)?;
        // Free each vector as soon as it is in a file: this is when a worker uses most memory.
        host.parameters = Vec::new();
        let optimizer = host.optimizer_file(&layout)?;
        let files = vec![(ADAPTER_FILE.to_owned(), adapter), (OPTIMIZER_FILE.to_owned(), optimizer)];
        Ok(ExportedState { step: host.step, state_sha256, files })
    }
}

impl<B: Backend> TrainingState<B> {
    /// The initial state, with a moving average if `ema` gives its decay.
    pub(crate) fn fresh(backend: &B, layout: &LoraLayout, seed: u64, ema: Option<f64>) -> Result<Self, WorkerError> {
        let average = |decay| backend.reals(layout.parameters()).map(|parameters| Average { decay, parameters });
        Ok(Self {
            step: 0,
            updates: 0,
            parameters: backend.upload_reals(&layout.initial_parameters(seed))?,
            first_moment: backend.reals(layout.parameters())?,
            second_moment: backend.reals(layout.parameters())?,
            exponents: exact::initial_exponents(layout.tensors().len()),
            average: ema.map(average).transpose()?,
        })
    }

    /// Resets this to step 0 with these parameters, in place.
    pub(crate) fn reset(&mut self, backend: &B, layout: &LoraLayout, parameters: &[f32]) -> Result<(), WorkerError> {
        backend.write_reals(&mut self.parameters, parameters)?;
        if let Some(average) = &mut self.average {
            backend.clear_reals(&mut average.parameters)?;
        }
        backend.clear_reals(&mut self.first_moment)?;
        backend.clear_reals(&mut self.second_moment)?;
        (self.step, self.updates) = (0, 0);
        self.exponents = exact::initial_exponents(layout.tensors().len());
        Ok(())
    }

    /// Adds the parameters after an update to the average. As with Adam's moments, the weights of all updates so far add up to 1, so the
    /// untrained adapter has no part in it.
    pub(crate) fn update_average(&mut self, backend: &B) -> Result<(), WorkerError> {
        let Some(Average { decay, parameters }) = &mut self.average else { return Ok(()) };
        let weight = (1.0 - *decay) / (1.0 - libm::pow(*decay, self.updates as f64));
        Ok(backend.moving_average(parameters, &self.parameters, weight as f32)?)
    }

    /// SHA-256 over updates, adapter, moments, average and exponents. A skipped step does not change it.
    pub(crate) fn sha256(&self, backend: &B) -> Result<[u8; 32], WorkerError> {
        let parameters = backend.view_reals(&self.parameters)?;
        let moments = [backend.view_reals(&self.first_moment)?, backend.view_reals(&self.second_moment)?];
        let average = self.average.as_ref().map(|average| backend.view_reals(&average.parameters)).transpose()?;
        Ok(sha256(self.updates, [&parameters, &moments[0], &moments[1], &average.unwrap_or_default()], &self.exponents))
    }

    /// Copies the state to host memory.
    pub(crate) fn copy(&self, backend: &B, layout: &LoraLayout) -> Result<StateCopy, WorkerError> {
        Ok(StateCopy { host: self.read(backend)?, layout: layout.clone() })
    }

    /// Loads the state that [`StateCopy::export`] wrote to `files` after `step`. If the files are invalid, the state does not change. Works
    /// in place, as the memory plan has no room for a second state.
    pub(crate) fn import(
        &mut self,
        backend: &B,
        layout: &LoraLayout,
        step: u64,
        files: &[(String, Bytes)],
    ) -> Result<(), WorkerError> {
        let host = HostState::parse(layout, step, files, self.average.is_some())?;
        if let Some(average) = &mut self.average {
            backend.write_reals(&mut average.parameters, &host.average)?;
        }
        backend.write_reals(&mut self.parameters, &host.parameters)?;
        backend.write_reals(&mut self.first_moment, &host.first_moment)?;
        backend.write_reals(&mut self.second_moment, &host.second_moment)?;
        (self.step, self.updates, self.exponents) = (host.step, host.updates, host.exponents);
        Ok(())
    }

    fn read(&self, backend: &B) -> Result<HostState, WorkerError> {
        let average = self.average.as_ref().map(|average| backend.read_reals(&average.parameters)).transpose()?;
        Ok(HostState {
            step: self.step,
            updates: self.updates,
            parameters: backend.read_reals(&self.parameters)?,
            first_moment: backend.read_reals(&self.first_moment)?,
            second_moment: backend.read_reals(&self.second_moment)?,
            exponents: self.exponents.clone(),
            average: average.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_basemodel::Hyperparameters;
    use ballast_kernels::cpu::CpuBackend;
    use ballast_proto::v1::Lora;
    use std::time::Instant;

    /// A layout whose state has two files with this number of megabytes in all.
    fn layout(megabytes: usize) -> LoraLayout {
        let architecture = Hyperparameters { layers: 24, hidden_size: 1024, ..Hyperparameters::tiny() }.describe();
        let of_rank = |rank: u32| {
            let lora = Lora { rank, alpha: 1.0, scaling: 1.0, dropout: 0.0, target_modules: vec!["q_proj".into()] };
            LoraLayout::new(&architecture, &lora).unwrap()
        };
        let wanted = megabytes * 1_000_000 / (3 * size_of::<f32>());
        of_rank((wanted / of_rank(1).parameters()) as u32)
    }

    #[test]
    #[ignore = "a measurement (docs/reference/benchmarks.md): prints, and fails only when the files are wrong"]
    fn seconds_that_a_checkpoint_holds_training_up() {
        let backend = CpuBackend::new(1).unwrap();
        for megabytes in [39, 160] {
            let layout = layout(megabytes);
            let state = TrainingState::fresh(&backend, &layout, 1, None).unwrap();
            let began = Instant::now();
            let copy = state.copy(&backend, &layout).unwrap();
            let held_up = began.elapsed();
            let exported = copy.export().unwrap();
            let export = began.elapsed() - held_up;
            let bytes: usize = exported.files.iter().map(|(_, data)| data.len()).sum();
            let (held_up, export) = (held_up.as_secs_f64(), export.as_secs_f64());
            let began = Instant::now();
            // As after every step.
            assert_eq!(exported.state_sha256, state.sha256(&backend).unwrap());
            let hashed = began.elapsed().as_secs_f64();
            println!(
                "{bytes} bytes: copied in {held_up:.3} s, made files of in {export:.3} s; hashed in {hashed:.3} s"
            );
        }
    }
}
