//! Checks what a worker can use on this machine.

use crate::WorkerError;
use crate::device::{self, Device};
use ballast_common::{ErrorCode, Failure};
use ballast_kernels::cpu::{CpuBackend, Isa};
use ballast_kernels::{Backend, KernelError, Storage};
use ballast_proto::v1::RunSpec;
use serde::Serialize;
use std::collections::BTreeMap;

/// A description of a machine, for `ballast doctor`.
#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    /// Its processor.
    pub cpu: Cpu,
    /// Its CUDA devices and libraries; `None` if this binary was built without CUDA.
    pub cuda: Option<Cuda>,
}

/// A processor.
#[derive(Clone, Debug, Serialize)]
pub struct Cpu {
    /// Number of cores that this process may use.
    pub cores: usize,
    /// Instruction sets that `train.isa` may name here for each `model.dtype`, from the fastest on.
    pub instruction_sets: BTreeMap<&'static str, Vec<&'static str>>,
    /// Description of the CPU backend's arithmetic.
    pub arithmetic: String,
}

/// CUDA devices and libraries of a machine.
#[derive(Clone, Debug, Serialize)]
pub struct Cuda {
    /// The newest CUDA version that the driver supports, such as `13.0`.
    pub driver: Option<String>,
    /// Devices, by ordinal.
    pub devices: Vec<CudaDevice>,
    /// cuBLASLt's version number, as its library reports it.
    pub cublaslt: Option<usize>,
    /// NCCL's version number, as its library reports it.
    pub nccl: Option<i32>,
    /// What is missing, and how to get it.
    pub missing: Vec<Missing>,
    /// Why an installed driver reports no devices.
    pub failure: Option<String>,
}

/// A CUDA device.
#[derive(Clone, Debug, Serialize)]
pub struct CudaDevice {
    /// The driver's name for it.
    pub name: String,
    /// Compute capability, as `8.0`.
    pub capability: String,
    /// Bytes of memory.
    pub memory: usize,
    /// The build of the kernels that it runs; `None` if none fits.
    pub kernels: Option<String>,
}

/// A library that is not found, or too old. If it is too old, its version is known.
#[derive(Clone, Debug, Serialize)]
pub struct Missing {
    /// File name of the library.
    pub library: &'static str,
    /// How to get it.
    pub remedy: &'static str,
    /// Whether only runs with several workers need it.
    pub for_several_workers: bool,
}

impl Machine {
    /// Examines this machine.
    ///
    /// # Errors
    /// When the CPU backend cannot be used.
    pub fn look() -> Result<Self, Failure> {
        let unusable = |error: KernelError| Failure::new(ErrorCode::Internal, error.to_string());
        let arithmetic = CpuBackend::new(1).and_then(|backend| backend.arithmetic()).map_err(unusable)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let names = |storage| Isa::all_there().filter(|isa| isa.fits(storage)).map(Isa::name).collect();
        let instruction_sets = [("f32", names(Storage::F32)), ("bf16", names(Storage::Bf16))].into();
        Ok(Self { cpu: Cpu { cores, instruction_sets, arithmetic }, cuda: look_for_cuda() })
    }

    /// Whether a worker could compute on this device.
    ///
    /// # Errors
    /// [`ErrorCode::DeviceUnusable`] with the first problem.
    pub fn usable(&self, device: Device) -> Result<(), Failure> {
        let Device::Cuda(ordinal) = device else { return Ok(()) };
        let unusable = |why: String| Err(Failure::new(ErrorCode::DeviceUnusable, format!("{device}: {why}")));
        let Some(cuda) = &self.cuda else { return Err(device::without_cuda()) };
        if let Some(missing) = cuda.missing.iter().find(|missing| !missing.for_several_workers) {
            return unusable(match &cuda.driver {
                // If its version is known, it is installed.
                Some(version) if missing.library.starts_with("libcuda.") => {
                    format!("NVIDIA's driver is for CUDA {version}, which is too old: {}", missing.remedy)
                }
                _ => format!("{} is not found: {}", missing.library, missing.remedy),
            });
        }
        if let Some(failure) = &cuda.failure {
            return unusable(failure.clone());
        }
        let ordinal = Device::ordinal(ordinal, cuda.devices.len(), |name| std::env::var(name).ok())?;
        match cuda.devices.get(ordinal) {
            None => unusable(format!("there is no device {ordinal}; the driver finds {}", cuda.devices.len())),
            Some(CudaDevice { kernels: None, capability, .. }) => {
                unusable(format!("no kernel fits its compute capability {capability}; 8.0 or later is needed"))
            }
            Some(_) => Ok(()),
        }
    }
}

/// Checks that all workers of a run could compute on this machine. For a CUDA run, each needs its own device.
///
/// # Errors
/// [`ErrorCode::DeviceUnusable`] if there are too few devices, or the processor does not support `train.isa`.
pub fn suits(run: &RunSpec) -> Result<(), WorkerError> {
    if Device::of_run(run.device()) == Device::Cpu {
        device::isa(run, device::storage(run)?)?;
        return Ok(());
    }
    let machine = Machine::look()?;
    (0..run.workers as usize).try_for_each(|ordinal| machine.usable(Device::Cuda(Some(ordinal))))?;
    Ok(())
}

#[cfg(feature = "cuda")]
fn look_for_cuda() -> Option<Cuda> {
    use ballast_kernels::cuda::{Library, kernels_for, probe};
    let probe = probe();
    let version = |(major, minor): (i32, i32)| format!("{major}.{minor}");
    let device = |device: ballast_kernels::cuda::DeviceProbe| CudaDevice {
        kernels: kernels_for(device.capability),
        capability: version(device.capability),
        name: device.name,
        memory: device.memory,
    };
    let missing = |library: Library| Missing {
        library: library.file(),
        remedy: library.remedy(),
        for_several_workers: library == Library::Nccl,
    };
    Some(Cuda {
        driver: probe.driver.map(version),
        devices: probe.devices.into_iter().map(device).collect(),
        cublaslt: probe.cublaslt,
        nccl: probe.nccl,
        missing: probe.missing.into_iter().map(missing).collect(),
        failure: probe.failure,
    })
}

#[cfg(not(feature = "cuda"))]
fn look_for_cuda() -> Option<Cuda> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(cuda: Option<Cuda>) -> Machine {
        let cpu = Cpu { cores: 2, instruction_sets: BTreeMap::new(), arithmetic: "cpu f32".into() };
        Machine { cpu, cuda }
    }

    fn cuda() -> Cuda {
        let device = CudaDevice {
            name: "A100".into(),
            capability: "8.0".into(),
            memory: 80 << 30,
            kernels: Some("cubin sm_80".into()),
        };
        let (driver, devices) = (Some("13.0".into()), vec![device]);
        Cuda { driver, devices, cublaslt: Some(130_000), nccl: None, missing: Vec::new(), failure: None }
    }

    fn missing(library: &'static str, for_several_workers: bool) -> Missing {
        Missing { library, remedy: "install it", for_several_workers }
    }

    fn why(cuda: Option<Cuda>, device: Device) -> String {
        let failure = machine(cuda).usable(device).unwrap_err();
        assert_eq!(failure.code, ErrorCode::DeviceUnusable);
        failure.message
    }

    #[test]
    fn the_first_problem_is_named() {
        let first = Device::Cuda(Some(0));
        assert!(machine(None).usable(Device::Cpu).is_ok() && machine(Some(cuda())).usable(first).is_ok());
        assert!(why(None, first).contains("built without CUDA"));
        assert!(why(Some(cuda()), Device::Cuda(Some(1))).contains("the driver finds 1"));
        let without = |library, several| Cuda { missing: vec![missing(library, several)], ..cuda() };
        assert!(why(Some(without("libcuda.so.1", false)), first).contains("is for CUDA 13.0, which is too old"));
        let absent = Cuda { driver: None, ..without("libcuda.so.1", false) };
        assert!(why(Some(absent), first).contains("libcuda.so.1 is not found"));
        assert!(why(Some(without("libcublasLt.so.13", false)), first).contains("libcublasLt.so.13 is not found"));
        assert!(machine(Some(without("libnccl.so", true))).usable(first).is_ok());
        let old = CudaDevice { kernels: None, capability: "7.5".into(), ..cuda().devices[0].clone() };
        assert!(why(Some(Cuda { devices: vec![old], ..cuda() }), first).contains("7.5"));
        let failed = Cuda { failure: Some("no CUDA-capable device is detected".into()), ..cuda() };
        assert!(why(Some(failed), first).contains("is detected"));
    }
}
