//! The memory that the workers of a run need.

use crate::workers::local::share;
use crate::{Reporter, inputs, machine};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_coordinator::ModelInfo;
use ballast_engine::Device;
use ballast_engine::memory::{self, MemoryEstimate, Size};
use ballast_proto::v1::RunSpec;
use ballast_runfile::Resolved;

/// Estimates may exceed the real memory use by this factor.
const ACCURACY: f64 = 1.15;

/// What a run would take.
pub struct Estimate {
    /// The run as its workers would be told it.
    pub spec: RunSpec,
    /// The device that the estimate is for.
    pub device: Device,
    /// The memory of each worker.
    pub memory: MemoryEstimate,
}

impl Estimate {
    /// Prepares the data of a run, and estimates it on `device`, or else on that of its run file.
    ///
    /// # Errors
    /// When an input cannot be used, or this binary does not support the device.
    pub fn of(mut resolved: Resolved, device: Option<Device>, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let (model, data) = inputs::for_estimate(&mut resolved, reporter)?;
        let spec = ballast_coordinator::spec(&resolved, model.clone(), data)?;
        let device = device.unwrap_or_else(|| Device::of_run(spec.device()));
        Ok(Self { memory: of_worker(&spec, &model, device)?, spec, device })
    }
}

/// The maximum memory of each worker on this device. Without a setting for threads, the workers share the cores of this
/// machine, as with `ballast train`.
fn of_worker(spec: &RunSpec, model: &ModelInfo, device: Device) -> Result<MemoryEstimate, Failure> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = match spec.threads as usize {
        0 => share(cores, spec.workers.max(1) as usize, 0),
        threads => threads,
    };
    memory::of_run(spec, &model.architecture, model.weights, device, threads).map_err(Failure::from)
}

/// A line about the memory of each worker, for `ballast train`.
///
/// # Errors
/// When this machine does not have enough memory.
pub(super) fn headline(spec: &RunSpec, model: &ModelInfo) -> Result<String, Failure> {
    let device = Device::of_run(spec.device());
    Ok(match of_worker(spec, model, device) {
        Ok(estimate) if device == Device::Cpu => {
            let workers = spec.workers as usize;
            check_together(estimate.processes(workers), workers, machine::available_memory())?;
            format!("memory: about {} a worker (`ballast estimate` tells what for)", Size(estimate.process()))
        }
        Ok(estimate) => {
            format!("memory: about {} of each device (`ballast estimate` tells what for)", Size(estimate.on_device()))
        }
        // The workers will have the same error and report it.
        Err(error) => format!("memory: not estimated: {error}"),
    })
}

fn check_together(all: usize, workers: usize, available: usize) -> Result<(), Failure> {
    if all as f64 <= ACCURACY * available as f64 {
        return Ok(());
    }
    let message = format!(
        "{} would take about {}, but only {} are available on this machine (or in this container): lower cluster.workers or \
         train.micro_batch_tokens (`ballast estimate` tells what takes it)",
        counted(workers, "worker"),
        Size(all),
        Size(available)
    );
    Err(Failure::new(ErrorCode::OutOfMemory, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_do_not_fit_are_refused() {
        const GIB: usize = 1 << 30;
        // Estimates may be too high.
        assert!(check_together(24 * GIB, 6, 24 * GIB).is_ok());
        assert!(check_together(27 * GIB, 3, 24 * GIB).is_ok());
        let failure = check_together(800 * GIB, 200, 24 * GIB).unwrap_err();
        assert_eq!(failure.code, ErrorCode::OutOfMemory);
        assert!(
            failure.message.starts_with("200 workers would take about 800.00 GiB, but only 24.00 GiB are available"),
            "{failure}"
        );
        assert!(check_together(usize::MAX, 2, 24 * GIB).is_err());
    }
}
