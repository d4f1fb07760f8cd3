//! The device on which a worker computes.

use ballast_common::{ErrorCode, Failure};
use ballast_kernels::Storage;
use ballast_kernels::cpu::Isa;
use ballast_proto::v1;
use std::fmt;
use std::str::FromStr;

/// A device, as `--device` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Device {
    /// `cpu`.
    Cpu,
    /// `cuda:N`. For `cuda` alone, N is the number of this process on its machine.
    Cuda(Option<usize>),
}

/// Variables in which launchers pass the number of a process on its machine: torchrun and Kubeflow, Slurm, Open MPI, Intel MPI and MPICH.
const LOCAL_RANK: [&str; 4] = ["LOCAL_RANK", "SLURM_LOCALID", "OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID"];

impl Device {
    /// The device of a run's workers, unless their command line names another.
    #[must_use]
    pub fn of_run(device: v1::Device) -> Self {
        match device {
            v1::Device::Cuda => Self::Cuda(None),
            v1::Device::Cpu | v1::Device::Unspecified => Self::Cpu,
        }
    }

    /// Checks that this build can compute on the device.
    ///
    /// # Errors
    /// For a CUDA device in a build without CUDA.
    pub fn check_build(self) -> Result<(), Failure> {
        if cfg!(feature = "cuda") || self == Self::Cpu { Ok(()) } else { Err(without_cuda()) }
    }

    /// The ordinal of a CUDA device: `own` if given, else the number of this process on its machine, which the launcher has set in a
    /// `variable`. It is 0 without a launcher, and if the launcher lets the process see only one device.
    ///
    /// # Errors
    /// When the launcher's variable is not a number.
    pub(crate) fn ordinal(
        own: Option<usize>,
        visible: usize,
        variable: impl Fn(&'static str) -> Option<String>,
    ) -> Result<usize, Failure> {
        if let Some(ordinal) = own {
            return Ok(ordinal);
        }
        if visible == 1 {
            return Ok(0);
        }
        let rank = LOCAL_RANK.into_iter().find_map(|name| Some((name, variable(name)?)));
        let Some((name, value)) = rank else { return Ok(0) };
        value.parse().map_err(|_| {
            let message = format!("{name} = {value:?} is no number of a device: name one with --device cuda:N");
            Failure::new(ErrorCode::RunFileBadValue, message)
        })
    }
}

/// Settings that make a run fast on a GPU.
pub const FAST_ON_CUDA: &str =
    "model.dtype = \"bf16\" and train.micro_batch_tokens = 8192 or more, as far as memory goes";
/// Micro-batches with fewer tokens do not keep a GPU busy.
const ENOUGH_TOKENS: u64 = 4096;

/// Whether a run would be faster on a GPU with [`FAST_ON_CUDA`].
#[must_use]
pub fn is_slow_on_cuda(run: &v1::RunSpec) -> bool {
    let tokens = run.largest_micro_batch.as_ref().map_or(u64::MAX, |largest| largest.tokens);
    run.dtype() == v1::Dtype::F32 || tokens < ENOUGH_TOKENS
}

/// The storage type that the run asks for.
pub(crate) fn storage(run: &v1::RunSpec) -> Result<Storage, crate::WorkerError> {
    match run.dtype() {
        v1::Dtype::F32 => Ok(Storage::F32),
        v1::Dtype::Bf16 => Ok(Storage::Bf16),
        v1::Dtype::Unspecified => Err(crate::WorkerError::RunSpec("dtype is of a kind unknown to this worker".into())),
    }
}

/// The instruction set that the run asks for, or the fastest one of this processor.
pub(crate) fn isa(run: &v1::RunSpec, storage: Storage) -> Result<Isa, Failure> {
    let isa = match run.isa() {
        v1::Isa::Unspecified | v1::Isa::Auto => return Ok(Isa::best(storage)),
        v1::Isa::Amx if storage == Storage::F32 => Isa::AmxThirds,
        v1::Isa::Amx => Isa::Amx,
        v1::Isa::Avx512Bf16 => Isa::Avx512Bf16,
        v1::Isa::Avx512 => Isa::Avx512,
        v1::Isa::Avx2 => Isa::Avx2,
        v1::Isa::Portable => Isa::Portable,
    };
    if isa.is_there() {
        return Ok(isa);
    }
    let there: Vec<&str> = Isa::all_there().filter(|isa| isa.fits(storage)).map(Isa::name).collect();
    let message =
        format!("this processor has no {}, which train.isa asks for; it has {}", isa.name(), there.join(", "));
    Err(Failure::new(ErrorCode::DeviceUnusable, message))
}

/// The error for a CUDA device in a build without CUDA.
pub(crate) fn without_cuda() -> Failure {
    let message = "this ballast was built without CUDA: build it with `make cuda` and `cargo build --release -p \
                   ballast-cli --features cuda`, or work with the device cpu";
    Failure::new(ErrorCode::DeviceUnusable, message)
}

impl FromStr for Device {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "cpu" => Ok(Self::Cpu),
            None if text == "cuda" => Ok(Self::Cuda(None)),
            Some(("cuda", ordinal)) => {
                let ordinal = ordinal.parse().map_err(|_| format!("{ordinal:?} is no number of a device"))?;
                Ok(Self::Cuda(Some(ordinal)))
            }
            _ => Err("write cpu, cuda or cuda:N".to_owned()),
        }
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cpu => f.write_str("cpu"),
            Self::Cuda(None) => f.write_str("cuda"),
            Self::Cuda(Some(ordinal)) => write!(f, "cuda:{ordinal}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_read_as_they_are_written() {
        for device in [Device::Cpu, Device::Cuda(None), Device::Cuda(Some(3))] {
            assert_eq!(device.to_string().parse(), Ok(device));
        }
        for bad in ["", "gpu", "cuda:", "cuda:x", "cuda:-1", "cpu:0", "CUDA"] {
            assert!(bad.parse::<Device>().is_err(), "{bad}");
        }
    }

    #[test]
    fn the_launcher_tells_the_device() {
        let slurm = |name| (name == "SLURM_LOCALID").then(|| "5".to_owned());
        assert_eq!(Device::ordinal(None, 8, slurm).unwrap(), 5);
        assert_eq!(Device::ordinal(None, 1, slurm).unwrap(), 0);
        assert_eq!(Device::ordinal(Some(2), 1, slurm).unwrap(), 2);
        assert_eq!(Device::ordinal(None, 8, |_| None).unwrap(), 0);
        let failure = Device::ordinal(None, 8, |name| (name == "LOCAL_RANK").then(|| "first".to_owned())).unwrap_err();
        assert!(failure.message.contains("LOCAL_RANK") && failure.message.contains("first"), "{failure}");
    }
}
